"""Logs the events that the callers of a local socket can cause at will, at a bounded rate.

A program that retries a refused call would otherwise fill the disk, or make the journal drop the
agent's other lines. Each socket has its own log, so that one service cannot hide another's lines.
"""

import asyncio
from collections import Counter
from typing import Final

import structlog

log = structlog.get_logger(__name__)

MAX_LINES: Final = 20
"""The most lines that are logged for each event in one period."""
PERIOD_S: Final = 60.0


class BoundedLog:
    """Logs the first lines of a period, and counts the others in `log.suppressed` at its end.

    Use it in the event loop. `context`: fields of every line.
    """

    def __init__(self, **context: str) -> None:
        self._context = context
        self._counts: Counter[str] = Counter()

    def info(self, event: str, **fields: str) -> None:
        """Log an event, or only count it if it has reached its limit."""
        if self._admit(event):
            log.info(event, **self._context, **fields)

    def warning(self, event: str, **fields: str) -> None:
        """Log an event as a warning, or only count it if it has reached its limit."""
        if self._admit(event):
            log.warning(event, **self._context, **fields)

    def _admit(self, event: str) -> bool:
        if event not in self._counts:
            asyncio.get_running_loop().call_later(PERIOD_S, self._end_period, event)
        self._counts[event] += 1
        return self._counts[event] <= MAX_LINES

    def _end_period(self, event: str) -> None:
        suppressed = self._counts.pop(event) - MAX_LINES
        if suppressed > 0:
            log.warning("log.suppressed", **self._context, name=event, count=suppressed)
