"""Counts the work that a duty does."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any


class Lines:
    """Counts the lines of the control layer that are run, each turn of a loop anew."""

    def __init__(self) -> None:
        self.run = 0

    def _note(self, frame: FrameType, event: str, _: object) -> Any:
        if "/cluster/control/" not in frame.f_code.co_filename:
            return None
        self.run += event == "line"
        return self._note

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Count what runs in this thread meanwhile."""
        before = sys.gettrace()
        sys.settrace(self._note)
        try:
            yield
        finally:
            sys.settrace(before)
