"""Rate-limited logging for events that the clients of a local socket can trigger.

Without a limit, a program that retries a refused call would fill the disk, or make journald drop
the agent's other log lines. Each socket has its own limit, so that one service cannot suppress the
log lines about another service.
"""

import asyncio
from collections import Counter
from typing import Final

import structlog

log = structlog.get_logger(__name__)

MAX_LINES: Final = 20
"""The maximum number of log lines with the same event name within `PERIOD_S` seconds."""
PERIOD_S: Final = 60.0


class BoundedLog:
    """A logger that writes each event at most `MAX_LINES` times in `PERIOD_S` seconds.

    Further lines are dropped. When the period ends, a `log.suppressed` line reports how many. The
    constructor's keyword arguments are added to every line. The methods need a running event loop.
    """

    def __init__(self, **context: str) -> None:
        self._context = context
        self._counts: Counter[str] = Counter()

    def info(self, event: str, **fields: str) -> None:
        """Log `event` at info level. If its rate limit is exceeded, only count the event."""
        if self._admit(event):
            log.info(event, **self._context, **fields)

    def warning(self, event: str, **fields: str) -> None:
        """Log `event` as a warning. If its rate limit is exceeded, only count the event."""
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
