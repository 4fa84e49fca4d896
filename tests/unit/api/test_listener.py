"""The listener adapts uvicorn: TLS handshakes time out, and signal handlers stay unchanged."""

import asyncio
import signal
import socket
from typing import Literal

import pytest
import uvicorn
import uvloop

from strongroom.cluster.api import listener as module
from strongroom.cluster.api.listener import Listener
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.serving import Application, Receive, Scope, Send, run_listener


async def respond_no_content(scope: Scope, receive: Receive, send: Send) -> None:
    await send({"type": "http.response.start", "status": 204, "headers": []})
    await send({"type": "http.response.body", "body": b""})


async def fail_startup(scope: Scope, receive: Receive, send: Send) -> None:
    await receive()
    await send({"type": "lifespan.startup.failed", "message": "no"})


def build_config(application: Application, lifespan: Literal["on", "off"]) -> uvicorn.Config:
    return uvicorn.Config(application, log_config=None, lifespan=lifespan)


def test_connection_without_a_tls_handshake_times_out() -> None:
    """By default, uvicorn waits a minute for a TLS handshake. The manager uses a shorter timeout,
    so that silent clients cannot tie up its connections for that long.
    """
    manager = ClusterAuthority().issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, None)
    assert module.HANDSHAKE_TIMEOUT_S < 10
    with (
        run_listener(respond_no_content, context, loop_factory=uvloop.new_event_loop) as running,
        socket.create_connection(("127.0.0.1", running.port), timeout=40) as silent,
    ):
        assert silent.recv(1) == b""


async def test_listener_does_not_replace_the_sigterm_handler() -> None:
    before = signal.getsignal(signal.SIGTERM)
    listener = Listener(build_config(respond_no_content, "off"))
    with listener.capture_signals():
        assert signal.getsignal(signal.SIGTERM) is before


async def test_listener_without_sockets_is_refused() -> None:
    with pytest.raises(Unavailable):
        await Listener(build_config(respond_no_content, "off")).serve()


async def test_failed_application_startup_raises_instead_of_exiting() -> None:
    """By default, uvicorn calls `sys.exit` if an application fails to start. uvicorn runs inside
    the manager's process, so that would end the whole manager.
    """
    with socket.create_server(("127.0.0.1", 0)) as bound, pytest.raises(Unavailable):
        async with asyncio.timeout(30):
            await Listener(build_config(fail_startup, "on")).serve(sockets=[bound])
