"""Spares both command lines the cost of argparse's help formatter until they print help."""

import argparse
from collections.abc import Callable
from typing import Final, cast


class _IdleFormatter:
    """A help formatter that does nothing, used until help is actually printed.

    Argparse creates a formatter to check each flag that is added. A real formatter is slow: it
    queries the terminal's size, and imports 20 modules for colour support.
    """

    def __init__(self, prog: str) -> None:
        self.prog = prog

    def __getattr__(self, _name: str) -> Callable[..., str]:
        return lambda *_words, **_how: ""


IDLE_FORMATTER: Final = cast("type[argparse.HelpFormatter]", _IdleFormatter)
