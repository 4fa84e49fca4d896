"""A real `Listener` on loopback, in a thread with a loop of its own, for blocking clients."""

import asyncio
import contextlib
import socket
import ssl
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import uvicorn

from strongroom.cluster.api.listener import Listener
from strongroom.cluster.api.peer import ConnectionRegistry, peer_protocols
from strongroom.cluster.api.refused import Refused
from strongroom.cluster.host.system import Clock
from tests.harness.components.authority import TRUST_DOMAIN
from tests.harness.polling import poll_until

Scope = dict[str, Any]
Receive = Callable[[], Awaitable[dict[str, Any]]]
Send = Callable[[dict[str, Any]], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]
LoopFactory = Callable[[], asyncio.AbstractEventLoop]


class RunningListener:
    """A listener that runs in another thread, with its address and its connection registry."""

    def __init__(
        self,
        port: int,
        registry: ConnectionRegistry,
        loop: asyncio.AbstractEventLoop,
        refused: Counter[Refused],
    ) -> None:
        self.port = port
        self.refused = refused
        """The number of the listener's refusals, by reason."""
        self.endpoint = f"127.0.0.1:{port}"
        self.registry = registry
        self._loop = loop

    def connections(self) -> int:
        """Return how many connections are registered, with and without a certificate."""
        return self.registry.total() + len(self.registry._anonymous)

    def call[T](self, function: Callable[[], T]) -> T:
        """Call `function` on the listener's event loop, and return its result."""

        async def run() -> T:
            return function()

        return asyncio.run_coroutine_threadsafe(run(), self._loop).result(30)

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Poll `condition` on the listener's event loop until it is true."""
        asyncio.run_coroutine_threadsafe(poll_until(condition), self._loop).result(70)


@contextlib.contextmanager
def run_listener(
    application: Application,
    context: ssl.SSLContext | None,
    *,
    loop_factory: LoopFactory = asyncio.new_event_loop,
    registry: ConnectionRegistry | None = None,
) -> Iterator[RunningListener]:
    """Serve an ASGI application on loopback, with the client's certificate in its scope."""
    bound = socket.create_server(("127.0.0.1", 0))
    port = bound.getsockname()[1]
    refused: Counter[Refused] = Counter()

    def count(why: Refused) -> None:
        refused[why] += 1

    registry = registry or ConnectionRegistry(
        TRUST_DOMAIN, Clock(), on_eviction=lambda: count(Refused.CONNECTIONS)
    )
    http, websocket = peer_protocols(registry, count)
    factory: Any = (lambda _config, _default: context) if context is not None else None
    config = uvicorn.Config(
        application,
        http=http,
        ws=websocket,
        ssl_context_factory=factory,
        ws_per_message_deflate=False,
        lifespan="off",
        log_config=None,
        access_log=False,
        timeout_graceful_shutdown=5,
    )
    listener = Listener(config, count)
    loop = loop_factory()
    thread = threading.Thread(
        target=lambda: loop.run_until_complete(listener.serve(sockets=[bound]))
    )
    thread.start()
    try:
        yield RunningListener(port, registry, loop, refused)
    finally:
        loop.call_soon_threadsafe(listener.stop)
        thread.join(30)
        loop.close()
