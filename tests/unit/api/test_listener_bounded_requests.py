"""The listener limits the time, size and number of unfinished requests, on asyncio and uvloop."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Iterator
from typing import Any, cast

import pytest
import uvloop

from strongroom.cluster.api import listener as module
from strongroom.cluster.api import peer
from strongroom.cluster.api.refused import Refused
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.serving import (
    LoopFactory,
    Receive,
    RunningListener,
    Scope,
    Send,
    run_listener,
)

pytestmark = pytest.mark.threat("T-16")

REQUEST = b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nabc"
LAST_REQUEST = REQUEST.replace(b"host: x", b"host: x\r\nconnection: close")


async def count_body(scope: Scope, receive: Receive, send: Send) -> None:
    """Read a request body of any size, and respond with its length."""
    size, more = 0, True
    while more:
        message = await receive()
        if message["type"] == "http.disconnect":
            return
        size, more = size + len(message.get("body", b"")), message.get("more_body", False)
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": f"<{size}>".encode()})


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def server(request: pytest.FixtureRequest) -> Iterator[RunningListener]:
    """A running API listener with the default production limits."""
    assert module.HEAD_TIMEOUT_S <= 10
    assert module.BODY_TIMEOUT_S <= 15
    factory: LoopFactory = request.param
    with run_listener(count_body, None, loop_factory=factory) as running:
        yield running


@contextlib.contextmanager
def shorten_timeouts() -> Iterator[None]:
    """Reduce the server's timeouts for receiving request headers and bodies to 0.2 s during a
    `with` block.

    Send requests that must succeed outside the block, because on a busy machine they could take
    longer than that.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "HEAD_TIMEOUT_S", 0.2)
        patch.setattr(module, "BODY_TIMEOUT_S", 0.2)
        yield


def connect(server: RunningListener) -> socket.socket:
    return socket.create_connection(("127.0.0.1", server.port), timeout=30)


def read_until_closed(connection: socket.socket, sent: bytes = b"") -> bytes:
    """Send `sent`, then return everything received until the server closes the connection."""
    received = b""
    try:
        connection.sendall(sent)
        while chunk := connection.recv(65_536):
            received += chunk
    except ConnectionError, ssl.SSLError:
        pass
    return received


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"\r\n",
        b"POST / HTTP/1.1\r\nhost: x\r\n",
        b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nab",
        b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n3\r\nab",
    ],
    ids=["nothing", "empty-lines", "half-a-head", "half-a-body", "half-a-chunk"],
)
def test_unfinished_request_times_out(server: RunningListener, sent: bytes) -> None:
    with shorten_timeouts(), connect(server) as slow:
        assert read_until_closed(slow, sent) == b""
    with connect(server) as quick:
        assert b"<3>" in read_until_closed(quick, LAST_REQUEST)
    assert server.refused == {Refused.SLOW: 1}


def test_unfinished_second_request_on_a_connection_times_out(server: RunningListener) -> None:
    with connect(server) as slow:
        slow.sendall(REQUEST)
        assert b"200" in slow.recv(4096)
        with shorten_timeouts():
            assert b"400" not in read_until_closed(slow, b"\r\nPOST / HT")


@pytest.mark.parametrize(
    "head",
    [b"GET /", b"GET / HTTP/1.1\r\n", b"GET / HTTP/1.1\r\nx: ", b"GET / HTTP/1.1\r\ny: 1\r\nx"],
    ids=["path", "headers", "value", "name"],
)
def test_oversized_request_headers_close_the_connection(
    server: RunningListener, head: bytes
) -> None:
    """The HTTP parser has no size limit of its own. Unless the server closed the connection, a
    client could exhaust the manager's memory with endless headers.
    """
    filling = b"x: y\r\n" if head.endswith(b"\r\n") else b"a"
    sent = head + filling * (16 * module.HEAD_BYTES // len(filling))
    with connect(server) as large:
        assert b"200" not in read_until_closed(large, sent)


@pytest.mark.parametrize(
    "more",
    [b"x: " + b"a" * 9_000 + b"\r\n", b"x: y\r\n" * 200, b"sec-websocket-key: none\r\n", b""],
    ids=["long-line", "many-headers", "no-key", "long-path"],
)
def test_invalid_websocket_upgrade_gets_a_response_and_is_closed(
    server: RunningListener, more: bytes
) -> None:
    """Once a request's headers have arrived, the server's header timeout no longer applies. If the
    server rejected a WebSocket upgrade without closing the connection, that connection could stay
    open for ever.
    """
    path = b"/" + b"a" * (0 if more else 9_000)
    head = b"GET " + path + b" HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n"
    with connect(server) as client:
        assert b"HTTP/1.1 " in read_until_closed(client, head + more + b"\r\n")
    server.wait_until(lambda: server.connections() == 0)


def test_oversized_trailers_close_the_connection(server: RunningListener) -> None:
    head = b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n0\r\n"
    with connect(server) as large:
        assert b"200" not in read_until_closed(large, head + b"x: y\r\n" * module.MESSAGE_BYTES)
    # On a slow machine its time may be over first.
    assert server.refused in ({Refused.LARGE: 1}, {Refused.SLOW: 1})


def test_large_request_within_the_limits_is_served(server: RunningListener) -> None:
    size = 600_000
    head = f"POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {size}\r\n\r\n"
    with connect(server) as large:
        assert b"<600000>" in read_until_closed(large, head.encode() + b"v" * size)


def test_connections_per_peer_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer is identified by its certificate, or by its address if it has no certificate."""
    monkeypatch.setattr(peer, "CONNECTIONS_PER_PEER", 3)
    cluster = ClusterAuthority()
    manager = cluster.issue(Kind.MANAGER)
    for client_cas in (cluster.control_der, None):
        server_context = tls.server_context(manager.chain_pem, manager.key_pem, client_cas)
        with run_listener(count_body, server_context) as running:
            first, second = (
                PeerClient(cluster, running, name, source)
                for name, source in (("n1", "127.0.0.1"), ("n2", "127.0.0.2"))
            )
            held = [first.open() for _ in range(3)]
            assert all(first.is_served(connection) for connection in held)
            with first.open() as fourth:
                assert not first.is_served(fourth)
            assert running.refused == {Refused.CONNECTIONS: 1}
            with second.open() as other:
                assert second.is_served(other)
            held.pop().close()
            running.wait_until(lambda: running.connections() <= 2)
            with first.open() as again:
                assert first.is_served(again)
            for connection in held:
                connection.close()


@pytest.mark.threat("T-46")
def test_anonymous_connection_flood_from_one_address_does_not_lock_out_other_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """If the server refused new connections at its limit, a flood would lock everyone else out. It
    closes the oldest connection of the IP address that has the most instead, so a new client can
    always connect.
    """
    monkeypatch.setattr(peer, "MAX_ANONYMOUS_CONNECTIONS", 4)
    cluster = ClusterAuthority()
    manager = cluster.issue(Kind.MANAGER)
    server_context = tls.server_context(manager.chain_pem, manager.key_pem, None)
    with run_listener(count_body, server_context) as running:
        greedy, other, last = (
            PeerClient(cluster, running, "n", f"127.0.0.{number}") for number in (1, 2, 3)
        )
        held = [greedy.open() for _ in range(3)]
        running.wait_until(lambda: running.connections() == 3)
        with other.open() as second, last.open() as third:
            assert other.is_served(second)
            assert last.is_served(third)
            assert greedy.is_served(held[1])
            # Last: with a new OpenSSL, Python reports a broken pipe again for the next socket.
            assert not greedy.is_served(held[0]), "the oldest of the busiest went"
            assert running.refused == {Refused.CONNECTIONS: 1}
        for connection in held:
            connection.close()


class PeerClient:
    """Opens TLS connections with one node certificate, from one source address."""

    def __init__(
        self, cluster: ClusterAuthority, running: RunningListener, name: str, source: str
    ) -> None:
        who = cluster.issue(Kind.NODE, name)
        self.context = tls.client_context(cluster.control_der, who.chain_pem, who.key_pem)
        self.address = ("127.0.0.1", running.port)
        self.source = (source, 0)

    def open(self) -> ssl.SSLSocket:
        plain = socket.create_connection(self.address, timeout=30, source_address=self.source)
        return self.context.wrap_socket(plain, server_hostname="m1")

    def is_served(self, connection: ssl.SSLSocket) -> bool:
        try:
            connection.sendall(REQUEST)
            return b"200" in connection.recv(4096)
        except ConnectionError, ssl.SSLError:
            return False


async def respond_and_shut_down(scope: Scope, receive: Receive, send: Send) -> None:
    """Send a response, and shut the connection down in the same iteration of the event loop."""
    await receive()
    headers = [(b"content-length", b"3")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b"abc"})
    cycle = cast("Any", send).__self__  # uvicorn's, whose `send` it is
    cycle.on_response.__self__.shutdown()


@pytest.mark.parametrize("method", ["HEAD", "GET"])
def test_response_is_not_lost_when_the_listener_shuts_down(method: str) -> None:
    request = f"{method} / HTTP/1.1\r\nhost: x\r\n\r\n".encode()
    with run_listener(respond_and_shut_down, None) as running, connect(running) as client:
        head, _, body = read_until_closed(client, request).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200")
    assert body == (b"abc" if method == "GET" else b"")
