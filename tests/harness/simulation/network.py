"""Tracks which cluster member is at each end of a TCP connection, so that one can be isolated.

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
    """Attribute the logs and connections of tasks that start in the block to `member`."""
    token = MEMBER.set(member)
    try:
        yield
    finally:
        MEMBER.reset(token)


class Network:
    def __init__(self) -> None:
        self.isolated: set[str] = set()
        self.listeners: dict[int, str] = {}
        """The name of the cluster member that listens on each port."""
        self._callers: dict[tuple[int, int], str] = {}
        """The connecting member by (source, target) port. Dropped at accept: ports are reused."""
        self._sockets: dict[int, tuple[socket.socket, set[str | None]]] = {}
        """For each file descriptor, its socket and the cluster members at both ends."""

    @contextlib.contextmanager
    def track_connection(self, connection: socket.socket, host: str, port: int) -> Iterator[None]:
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
        """Register a blocking client's connection, so that simulated network isolation affects it
        too.
        """
        with contextlib.suppress(OSError):  # the server has reset it
            server = self.listeners.get(connection.getpeername()[1])
            self._sockets[connection.fileno()] = connection, {server}

    def delivers_to(self, fd: int) -> bool:
        if not self.isolated or fd not in self._sockets:
            return True
        connection, ends = self._sockets[fd]
        return connection.fileno() != fd or not ends & self.isolated
