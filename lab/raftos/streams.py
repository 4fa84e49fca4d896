"""A TCP relay that connects etcd members on loopback, and can simulate a network partition.

To block traffic between two members, the relay must know who opened each connection. It learns that
from the `X-Server-From` header of the first request. Some requests, such as version queries, lack
the header. They are blocked during any partition.
"""

import asyncio
from collections.abc import Collection, Mapping
from functools import partial
from typing import Self

import h11

from strongroom.lab.machine.layout import HOST

Address = tuple[str, int]
_CHUNK = 1 << 16
_HEAD_TIMEOUT_S = 60.0
_FROM = b"x-server-from"


class StreamRelay:
    """Forwards TCP connections between etcd members, except across a simulated partition."""

    def __init__(self, members: Mapping[str, Address]) -> None:
        self._members = dict(members)
        self._servers: dict[str, asyncio.Server] = {}
        self._names: dict[int, str] = {}
        self._cut: set[frozenset[str]] = set()
        self._open: dict[asyncio.Task[None], tuple[int, str]] = {}

    async def __aenter__(self) -> Self:
        for target in self._members:
            self._servers[target] = await asyncio.start_server(
                partial(self._serve, target), HOST, 0
            )
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers.values():
            server.close()
        for task in self._open:
            task.cancel()
        if self._open:
            await asyncio.wait(self._open)

    def address(self, target: str) -> str:
        """Return the relay's `host:port` that forwards connections to the etcd member `target`."""
        return f"{HOST}:{self._servers[target].sockets[0].getsockname()[1]}"

    def know(self, names: Mapping[int, str]) -> None:
        """Give the relay a mapping from the etcd members' numeric ids to their names.

        Call this before creating a partition with `cut`. A partition is defined by names, but
        requests carry only ids.
        """
        self._names = dict(names)

    def cut(self, side: Collection[str], other: Collection[str]) -> None:
        """Close all connections between two groups of members, and refuse new ones."""
        self._cut = {frozenset((a, b)) for a in side for b in other}
        for task, (source, target) in self._open.items():
            if self._is_cut(source, target):
                task.cancel()

    def heal(self) -> None:
        """End the simulated network partition."""
        self._cut.clear()

    def _is_cut(self, source: int, target: str) -> bool:
        name = self._names.get(source)
        return bool(self._cut) and (name is None or frozenset((name, target)) in self._cut)

    async def _serve(
        self, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._open[task] = (0, target)
        try:
            async with asyncio.timeout(_HEAD_TIMEOUT_S):
                head = await reader.readuntil(b"\r\n\r\n")
            source = _source(head)
            self._open[task] = (source, target)
            if not self._is_cut(source, target):
                await self._forward(target, head, reader, writer)
        except asyncio.CancelledError, asyncio.IncompleteReadError, OSError:
            pass  # a partition, a member or the relay's shutdown closed the connection
        finally:
            del self._open[task]
            writer.transport.abort()

    async def _forward(
        self,
        target: str,
        head: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        far_reader, far_writer = await asyncio.open_connection(*self._members[target])
        try:
            far_writer.write(head)
            async with asyncio.TaskGroup() as group:
                group.create_task(_copy(reader, far_writer))
                group.create_task(_copy(far_reader, writer))
        except* OSError:
            pass  # one side closed the connection
        finally:
            far_writer.transport.abort()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while chunk := await reader.read(_CHUNK):
        writer.write(chunk)
        await writer.drain()
    # One direction that ended ends the other: HTTP between members does not half-close.
    raise ConnectionResetError


def _source(head: bytes) -> int:
    """Return the id of the etcd member that sent an HTTP request, or 0 if it is not stated.

    `head` is the start of the request, including the headers.
    """
    http = h11.Connection(h11.SERVER)
    http.receive_data(head)
    request = http.next_event()
    if not isinstance(request, h11.Request):
        return 0
    return int(dict(request.headers).get(_FROM, b"0"), 16)
