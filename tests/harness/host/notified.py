"""A fake of systemd's notification socket, which records the messages that it receives."""

import contextlib
import socket
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class NotifySocket:
    """A socket for sd_notify messages, with the lines received so far."""

    address: str
    listener: socket.socket
    lines: list[str] = field(default_factory=list)

    def read_lines(self) -> list[str]:
        """Read the pending messages, and return all lines received so far."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self.lines += self.listener.recv(4_096).decode().split("\n")
        return self.lines


@contextlib.contextmanager
def notify_socket(address: Path | str) -> Iterator[NotifySocket]:
    """Listen as systemd does: on a path, or on an abstract name that starts with `@`."""
    text = str(address)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"\0{text[1:]}" if text.startswith("@") else text)
        listener.setblocking(False)
        yield NotifySocket(text, listener)
