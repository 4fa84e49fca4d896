"""Reports this process's state to its supervisor, over systemd's notification socket.

Sends READY once, STATUS when it changes, WATCHDOG while the event loop runs, and STOPPING at the
end. Without a supervisor it sends nothing. Source: sd_notify(3), sd_watchdog_enabled(3).
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, MutableMapping
from typing import Final

_FIRST_PASSED: Final = 3
"""The file descriptor number under which systemd passes a listening socket to a service.

systemd calls it SD_LISTEN_FDS_START.
"""
POLL_S: Final = 1.0
STATUS_SIZE: Final = 600
"""The maximum length of the status text sent to systemd.

The limit leaves room for an error that includes an address, a cause and suggested commands.
"""


class Supervisor:
    """Sends sd_notify messages to systemd. It does nothing if there is no notification socket."""

    def __init__(self, address: str = "", watchdog_s: float = 0.0) -> None:
        """Create a notifier that sends to the unix socket at `address`.

        The address is a path, or `@name` for an abstract socket. `watchdog_s` is systemd's watchdog
        timeout, or 0 if the watchdog is disabled.
        """
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._watchdog_s = watchdog_s

    @classmethod
    def of(cls, environment: MutableMapping[str, str]) -> Supervisor:
        """Create a `Supervisor` from systemd's NOTIFY_SOCKET and WATCHDOG_* variables.

        The variables are removed from `environment`, so that child processes cannot send
        notifications on behalf of this process.
        """
        address = environment.pop("NOTIFY_SOCKET", "")
        period, process = environment.pop("WATCHDOG_USEC", ""), environment.pop("WATCHDOG_PID", "")
        meant = process in {"", str(os.getpid())} and period.isascii() and period.isdigit()
        return cls(address, int(period) / 1_000_000 if meant else 0.0)

    async def run(self, state: Callable[[], str]) -> None:
        """Send status updates and watchdog pings to systemd until cancelled.

        `state` returns a human-readable status line, or "" until the process is ready. STOPPING is
        sent on cancellation.
        """
        sent = ""
        try:
            while True:
                now = " ".join(state().split())[:STATUS_SIZE]
                lines = ["READY=1"] if now and not sent else []
                lines += [f"STATUS={now}"] if now != sent else []
                lines += ["WATCHDOG=1"] if now and self._watchdog_s else []
                self.notify(*lines)
                sent = now or sent
                await asyncio.sleep(min(POLL_S, self._watchdog_s / 3 or POLL_S))
        finally:
            self.notify("STOPPING=1", "STATUS=stopping")

    def notify(self, *lines: str) -> None:
        """Send `lines` to systemd as one datagram, which is dropped if sending would block."""
        if not (self._address and lines):
            return
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            with contextlib.suppress(OSError):
                sender.sendto("\n".join(lines).encode(), self._address)


def take_passed_socket(environment: MutableMapping[str, str]) -> socket.socket | None:
    """Return the listening socket from systemd's socket activation, or None if there is none.

    The LISTEN_* variables are removed from `environment`. systemd holds the socket open too, so new
    connections are queued while this process restarts. Source: sd_listen_fds(3).
    """
    count, process = environment.pop("LISTEN_FDS", ""), environment.pop("LISTEN_PID", "")
    environment.pop("LISTEN_FDNAMES", None)
    if count != "1" or process != str(os.getpid()):
        return None
    os.set_inheritable(_FIRST_PASSED, False)  # the function's only form
    return socket.socket(fileno=_FIRST_PASSED)
