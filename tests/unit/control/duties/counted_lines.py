"""Measures the work of the `control` package in executed lines of code, which are more repeatable
than timings.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any


class LineCounter:
    """Counts how many source lines of the package `cluster.control` are executed, as a measure of
    work that does not depend on the machine's speed. A line counts each time it runs.
    """

    def __init__(self) -> None:
        self.run = 0

    def _note(self, frame: FrameType, event: str, _: object) -> Any:
        if "/cluster/control/" not in frame.f_code.co_filename:
            return None
        self.run += event == "line"
        return self._note

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Count the lines that this thread executes inside the `with` block."""
        before = sys.gettrace()
        sys.settrace(self._note)
        try:
            yield
        finally:
            sys.settrace(before)
