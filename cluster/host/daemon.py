"""How the manager and the agent treat signals, and the loss of their terminal.

SIGHUP ends no daemon: operators send it to reload other products, systemd does not restart a
service that died of it, and a manager would have to be unlocked again.
"""

import asyncio
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import IO, AnyStr, Generic


def handle_signals(warn: Callable[..., object]) -> asyncio.Event:
    """Return an event that SIGTERM and SIGINT set. SIGHUP is only logged, with `warn`."""
    stop, loop = asyncio.Event(), asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    # Not SIG_IGN, which hooks and other child processes would inherit.
    loop.add_signal_handler(
        signal.SIGHUP,
        lambda: warn("signal.ignored", signal="SIGHUP", advice="restart to apply new settings"),
    )
    return stop


class LogStream(Generic[AnyStr]):
    """A stream that ignores write errors, which follow when its terminal or reader has gone."""

    def __init__(self, stream: IO[AnyStr] | None) -> None:
        self._stream: IO[AnyStr] | None = stream

    def write(self, content: AnyStr) -> None:
        """Write, if possible."""
        if self._stream is not None:
            with suppress(OSError):
                self._stream.write(content)

    def flush(self) -> None:
        """Flush, if possible."""
        if self._stream is not None:
            with suppress(OSError):
                self._stream.flush()
