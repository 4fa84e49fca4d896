"""A minimal HTTP server for `/metrics` on a loopback address.

Every local user may connect. The server handles one request per connection, and reads no request
body. The built-in server of `prometheus_client` is not used, because it has no timeout and needs a
thread per connection: 200 idle connections would add 5 MB to the agent's 30 MB. Source: RFC 9112,
implemented by h11.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import h11
import structlog

from strongroom.cluster.protocol.addresses import LoopbackUrl
from strongroom.cluster.protocol.errors import Unavailable

log = structlog.get_logger(__name__)

REQUEST_TIMEOUT_S: Final = 5.0
"""The timeout for reading a metrics request and sending the whole response."""
MAX_CONNECTIONS: Final = 8
HEAD_LIMIT: Final = 16 * 1024
LOG_PERIOD_S: Final = 10.0
"""The minimum interval between two log lines about dropped connections."""
_READ_SIZE: Final = 4 * 1024
_OK, _BAD, _NOT_FOUND = 200, 400, 404


class MetricsListener:
    """The HTTP server for `/metrics`. The caller must close it."""

    def __init__(self, address: LoopbackUrl, content_type: str, read: Callable[[], bytes]) -> None:
        """Set up the server. `read` returns the response body for `/metrics`.

        `read` is called on the agent's event loop, and must not block.
        """
        self._address = address
        self._content_type = content_type
        self._read = read
        self._server: asyncio.Server | None = None
        # A dict as an ordered set: the oldest connection is first.
        self._open: dict[asyncio.Task[None], None] = {}
        self._log_timer: asyncio.TimerHandle | None = None
        self._dropped = 0
        """How many connections were dropped since the last log line about dropped connections."""

    async def start(self) -> None:
        """Listen. Raises Unavailable if the address is in use."""
        host = self._address.addresses[0]
        try:
            self._server = await asyncio.start_server(
                self._on_connection, host, self._address.port, limit=HEAD_LIMIT
            )
        except OSError as error:
            raise Unavailable(
                f"metrics_listen: {self._address.authority}: {error.strerror}; give another port"
            ) from None

    async def close(self) -> None:
        """Stop listening and drop all connections."""
        if self._server is None:
            return
        self._server.close()
        if self._log_timer is not None:
            self._log_timer.cancel()
        self._log_dropped()
        for task in self._open:
            task.cancel()
        if self._open:
            await asyncio.wait(list(self._open), timeout=REQUEST_TIMEOUT_S)
        self._server = None

    async def _on_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        task = asyncio.current_task()
        if task is not None:
            self._drop_oldest_at_limit()
            self._open[task] = None
            task.add_done_callback(self._forget)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                await self._exchange(reader, writer)
        except TimeoutError, OSError:
            self._count_drop()
        finally:
            writer.close()

    def _drop_oldest_at_limit(self) -> None:
        """Close the oldest connection if `MAX_CONNECTIONS` connections are open.

        This prevents idle clients from locking out new clients.
        """
        active = [task for task in self._open if not task.cancelling()]
        if len(active) >= MAX_CONNECTIONS:
            active[0].cancel()
            self._count_drop()

    def _forget(self, task: asyncio.Task[None]) -> None:
        del self._open[task]

    def _count_drop(self) -> None:
        self._dropped += 1
        if self._log_timer is None:
            loop = asyncio.get_running_loop()
            self._log_timer = loop.call_later(LOG_PERIOD_S, self._log_dropped)

    def _log_dropped(self) -> None:
        self._log_timer = None
        if self._dropped:
            log.info("metrics.connections_dropped", count=self._dropped)
            self._dropped = 0

    async def _exchange(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_LIMIT)
        status, content = await self._build_response(reader, http)
        headers = [("content-length", str(len(content))), ("connection", "close")]
        if status == _OK:
            headers += [("content-type", self._content_type), ("cache-control", "no-store")]
        with suppress(h11.LocalProtocolError):  # the response to HEAD has no body
            writer.write(http.send(h11.Response(status_code=status, headers=headers)) or b"")
            writer.write(http.send(h11.Data(data=content)) or b"")
        await writer.drain()

    async def _build_response(
        self, reader: asyncio.StreamReader, http: h11.Connection
    ) -> tuple[int, bytes]:
        try:
            while (event := http.next_event()) is h11.NEED_DATA:
                http.receive_data(await reader.read(_READ_SIZE))
        except h11.RemoteProtocolError:
            return _BAD, b""
        if not isinstance(event, h11.Request):
            return _BAD, b""
        if event.method not in {b"GET", b"HEAD"} or event.target != b"/metrics":
            return _NOT_FOUND, b""
        return _OK, self._read()
