"""Signal handling and log output for the manager and agent daemons.

Both daemons survive SIGHUP and the loss of their terminal. Operators may send SIGHUP because other
software treats it as "reload". If it killed a daemon, systemd would not restart that daemon. A
manager would also have to be unlocked again.
"""

import asyncio
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import IO, AnyStr


def handle_signals(warn: Callable[..., object]) -> asyncio.Event:
    """Install signal handlers, and return an event that is set on SIGTERM or SIGINT.

    SIGHUP is logged through `warn` and otherwise ignored.
    """
    stop, loop = asyncio.Event(), asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    # Not SIG_IGN, which hooks and other child processes would inherit.
    loop.add_signal_handler(
        signal.SIGHUP,
        lambda: warn("signal.ignored", signal="SIGHUP", advice="restart to apply new settings"),
    )
    return stop


class LogStream[AnyStr: (bytes, str)]:
    """Wraps a log stream, and ignores write errors.

    A daemon must continue to run after its terminal has been closed.
    """

    def __init__(self, stream: IO[AnyStr] | None) -> None:
        self._stream: IO[AnyStr] | None = stream

    def write(self, content: AnyStr) -> None:
        """Write `content` to the wrapped stream, ignoring any OSError."""
        if self._stream is not None:
            with suppress(OSError):
                self._stream.write(content)

    def flush(self) -> None:
        """Flush the wrapped stream, ignoring any OSError."""
        if self._stream is not None:
            with suppress(OSError):
                self._stream.flush()
