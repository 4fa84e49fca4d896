"""An HTTPS client that sends many concurrent requests over persistent connections.

The scale test uses it to add agents to the cluster, and to fill the store.
"""

import asyncio
import re
import ssl
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

_LENGTH: Final = re.compile(rb"\r\ncontent-length: (\d+)\r\n", re.IGNORECASE)
_CONNECT_S: Final = 30.0
_RESPONSE_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Call:
    """An HTTP request to send to a manager."""

    method: str
    target: str
    body: bytes = b""


class Caller:
    """A persistent HTTPS connection to one of a manager's ports."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def connect(cls, endpoint: str, context: ssl.SSLContext) -> Caller:
        """Return a connection to `host:port`."""
        host, _, port = endpoint.rpartition(":")
        async with asyncio.timeout(_CONNECT_S):
            return cls(*await asyncio.open_connection(host, int(port), ssl=context))

    async def send(self, call: Call) -> bytes:
        """Send a request and return the response's body, or raise AssertionError."""
        head = f"{call.method} {call.target} HTTP/1.1\r\nhost: manager\r\n"
        self._writer.write(f"{head}content-length: {len(call.body)}\r\n\r\n".encode() + call.body)
        async with asyncio.timeout(_RESPONSE_S):
            response_head = await self._reader.readuntil(b"\r\n\r\n")
            found = _LENGTH.search(response_head)
            content = await self._reader.readexactly(int(found.group(1))) if found else b""
        status = int(response_head[9:12])
        if not 200 <= status < 300:
            raise AssertionError(f"{call.method} {call.target}: {status} {content[:200]!r}")
        return content

    async def close(self) -> None:
        """Close the connection."""
        self._writer.close()


async def send_all(
    endpoint: str, context: ssl.SSLContext, calls: Iterable[Call], callers: int
) -> int:
    """Send all `calls` over `callers` parallel connections; return the number of requests sent."""
    waiting = iter(calls)
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(_send_queued(endpoint, context, waiting)) for _ in range(callers)
        ]
    return sum(task.result() for task in tasks)


async def _send_queued(endpoint: str, context: ssl.SSLContext, waiting: Iterator[Call]) -> int:
    caller = await Caller.connect(endpoint, context)
    done = 0
    for call in waiting:
        await caller.send(call)
        done += 1
    await caller.close()
    return done
