"""Relays a program's sd_notify messages to systemd.

By default, systemd accepts these messages only from a unit's main process, which is `exec`. Because
`exec` runs as root, systemd would obey any message from it. So only readiness, reload, stop, status
and watchdog messages are relayed, and file descriptors are never relayed. Standard library only.
Source: sd_notify(3).
"""

import os
import re
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent.programs.launch import PRIVATE_DIRECTORY, Launch

_SOCKET: Final = Path(PRIVATE_DIRECTORY, "notify.sock")
_RELAYED: Final = re.compile(
    rb"(READY|RELOADING|STOPPING)=1|MONOTONIC_USEC=\d+|STATUS=[^\0]*|WATCHDOG=(1|trigger)"
)
_MESSAGE_BYTES: Final = 4096
"""The maximum size of an sd_notify message. systemd has the same limit."""
_SEND_TIMEOUT_S: Final = 5.0
_BATCH: Final = 64
"""The maximum number of sd_notify messages relayed in one call.

The limit keeps a flood of messages from delaying signal handling and periodic checks.
"""


def select_lines(message: bytes) -> list[bytes]:
    """Return the lines of an sd_notify message that may be relayed to systemd.

    As in systemd, a carriage return also ends a line.
    """
    return [line for line in message.splitlines() if _RELAYED.fullmatch(line)]


class NotifyRelay:
    """Receives a program's sd_notify messages on a socket, and relays them to systemd.

    Create the relay as root, after `PRIVATE_DIRECTORY` has been mounted.
    """

    def __init__(self, launch: Launch, inherited: Mapping[str, str]) -> None:
        self._address = inherited["NOTIFY_SOCKET"]
        # After STOPPING=1 systemd would end the unit in the middle of a restart.
        self._withheld = {b"STOPPING=1"} if launch.is_restartable else set()
        self._note_ready = launch.note_ready
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(_SOCKET))
        _SOCKET.chmod(0o600)
        os.chown(_SOCKET, launch.uid, launch.gid)
        self.variables = {"NOTIFY_SOCKET": str(_SOCKET)}
        """The environment variables that the program needs to send sd_notify messages."""
        if _has_watchdog(inherited):
            self.variables["WATCHDOG_USEC"] = inherited["WATCHDOG_USEC"]

    def relay(self) -> None:
        """Relay the program's queued sd_notify messages to systemd.

        File descriptors in a message are closed instead of relayed. That is also the response that
        sd_notify_barrier(3) waits for.
        """
        with suppress(OSError):
            for _ in range(_BATCH):
                message = self.socket.recv(_MESSAGE_BYTES, socket.MSG_DONTWAIT)
                if lines := [line for line in select_lines(message) if line not in self._withheld]:
                    if b"READY=1" in lines:
                        self._note_ready()
                    _send(self._address, b"\n".join(lines))


def feed_watchdog(inherited: Mapping[str, str]) -> None:
    """Send WATCHDOG=1 to systemd on the program's behalf, if the unit has a watchdog."""
    if "NOTIFY_SOCKET" in inherited and _has_watchdog(inherited):
        with suppress(OSError):
            _send(inherited["NOTIFY_SOCKET"], b"WATCHDOG=1")


def _has_watchdog(inherited: Mapping[str, str]) -> bool:
    own_pid = str(os.getpid())
    return "WATCHDOG_USEC" in inherited and inherited.get("WATCHDOG_PID", own_pid) == own_pid


def _send(address: str, message: bytes) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.settimeout(_SEND_TIMEOUT_S)
        systemd.connect("\0" + address[1:] if address.startswith("@") else address)
        systemd.send(message)
