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
"""The first descriptor of a socket that the supervisor passes on."""
POLL_S: Final = 1.0
STATUS_SIZE: Final = 600
"""The longest status text, with room for an address, a reason and the commands to type."""


class Supervisor:
    """The supervisor that started this process, if any."""

    def __init__(self, address: str = "", watchdog_s: float = 0.0) -> None:
        """Use a socket's path, or `@name` for an abstract socket.

        `watchdog_s`: the longest time between two WATCHDOG messages; 0: none are needed.
        """
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._watchdog_s = watchdog_s

    @classmethod
    def of(cls, environment: MutableMapping[str, str]) -> "Supervisor":
        """Return the supervisor that the environment names, and remove its variables.

        Otherwise a child process could report in place of this one.
        """
        address = environment.pop("NOTIFY_SOCKET", "")
        period, process = environment.pop("WATCHDOG_USEC", ""), environment.pop("WATCHDOG_PID", "")
        meant = process in {"", str(os.getpid())} and period.isascii() and period.isdigit()
        return cls(address, int(period) / 1_000_000 if meant else 0.0)

    async def run(self, state: Callable[[], str]) -> None:
        """Report the state until cancelled, then report that the process stops.

        `state` returns a line for people; empty before the process is ready.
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
        """Send one datagram; drop it if it cannot be sent at once."""
        if not (self._address and lines):
            return
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            with contextlib.suppress(OSError):
                sender.sendto("\n".join(lines).encode(), self._address)


def take_passed_socket(environment: MutableMapping[str, str]) -> socket.socket | None:
    """Return the listening socket that systemd passed, and remove its environment variables.

    systemd keeps its own copy, so clients wait while this process restarts.

    Source: sd_listen_fds(3).
    """
    count, process = environment.pop("LISTEN_FDS", ""), environment.pop("LISTEN_PID", "")
    environment.pop("LISTEN_FDNAMES", None)
    if count != "1" or process != str(os.getpid()):
        return None
    os.set_inheritable(_FIRST_PASSED, False)  # the function's only form
    return socket.socket(fileno=_FIRST_PASSED)
