"""Which member is at each end of a TCP connection, so that a member can be isolated.

Isolation is a black hole: no data and no end of a connection arrive, and nobody gets an error.
What was sent meanwhile arrives afterwards, as TCP would send it again.
"""

import contextlib
import socket
from collections.abc import Iterator
from contextvars import ContextVar

MEMBER = ContextVar("member", default="test")


@contextlib.contextmanager
def acting_as(member: str) -> Iterator[None]:
    """Tasks that begin here log and connect under this name."""
    token = MEMBER.set(member)
    try:
        yield
    finally:
        MEMBER.reset(token)


class Network:
    def __init__(self) -> None:
        self.isolated: set[str] = set()
        self.listeners: dict[int, str] = {}
        """Members by port."""
        self._callers: dict[tuple[int, int], str] = {}
        """By both ports, until the call is accepted: the kernel gives a port out again."""
        self._sockets: dict[int, tuple[socket.socket, set[str | None]]] = {}
        """By descriptor, with the members at its ends."""

    @contextlib.contextmanager
    def calling(self, connection: socket.socket, host: str, port: int) -> Iterator[None]:
        connection.bind((host, 0))
        ports = connection.getsockname()[1], port
        self._callers[ports] = MEMBER.get()
        try:
            yield
        except OSError:
            self._callers.pop(ports, None)
            raise
        self._sockets[connection.fileno()] = connection, {MEMBER.get(), self.listeners.get(port)}

    def note_accepted(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):  # the caller has reset it
            ports = connection.getpeername()[1], connection.getsockname()[1]
            ends = {self._callers.pop(ports, None), self.listeners.get(ports[1])}
            self._sockets[connection.fileno()] = connection, ends

    def note_blocking_client(self, connection: socket.socket) -> None:
        """Let isolation also hold back responses on a connection that the loop did not open."""
        with contextlib.suppress(OSError):  # the server has reset it
            server = self.listeners.get(connection.getpeername()[1])
            self._sockets[connection.fileno()] = connection, {server}

    def delivers_to(self, fd: int) -> bool:
        if not self.isolated or fd not in self._sockets:
            return True
        connection, ends = self._sockets[fd]
        return connection.fileno() != fd or not ends & self.isolated
