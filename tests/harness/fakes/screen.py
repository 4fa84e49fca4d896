"""A fake terminal that captures this process's output."""

import contextlib
import io
import os
import re
from collections.abc import Iterator
from unittest import mock


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True

    def lines(self) -> list[str]:
        """Return the lines without their colours."""
        return re.sub(r"\x1b\[\d+m", "", self.getvalue()).splitlines()


@contextlib.contextmanager
def capture_screen(width: int = 80, **env: str) -> Iterator[Screen]:
    """Redirect stdout to a fake terminal of this width, and yield that terminal."""
    env = {"TERM": "xterm", "NO_COLOR": "", **env, "COLUMNS": str(width)}
    with mock.patch.dict(os.environ, env), contextlib.redirect_stdout(Screen()) as screen:
        yield screen


@contextlib.contextmanager
def capture_errors() -> Iterator[Screen]:
    """Redirect stderr to a fake terminal, and yield that terminal."""
    with contextlib.redirect_stderr(Screen()) as screen:
        yield screen
