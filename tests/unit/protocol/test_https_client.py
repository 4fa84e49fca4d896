"""Tests the HTTPS client: requests, responses, failover, and the error for each kind of failure."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import uvloop

from strongroom.cluster.api.peer import ConnectionRegistry
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol import https_client
from strongroom.cluster.protocol.errors import (
    ClusterError,
    InvalidRequest,
    MalformedMessage,
    OutcomeUnknown,
    PayloadTooLarge,
    Unauthenticated,
    Unavailable,
)
from strongroom.cluster.protocol.https_client import request, stream_lines
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority
from tests.harness.components.serving import Receive, RunningListener, Scope, Send, run_listener

CANARY = b"canary-7f3a9b"


@contextlib.contextmanager
def serve_once(path: Path, respond: Callable[[socket.socket], None]) -> Iterator[str]:
    """Accept one connection on a Unix socket, read the request's headers, then call `respond`."""
    listening = socket.socket(socket.AF_UNIX)
    listening.settimeout(30)
    listening.bind(str(path))
    listening.listen()

    def accept() -> None:
        connection, _ = listening.accept()
        with connection:
            connection.settimeout(30)
            received = b""
            while b"\r\n\r\n" not in received:
                received += connection.recv(65_536)
            with contextlib.suppress(OSError):
                respond(connection)

    thread = threading.Thread(target=accept)
    thread.start()
    try:
        yield f"unix:{path}"
    finally:
        thread.join(30)
        listening.close()


def respond_with(raw: bytes) -> Callable[[socket.socket], None]:
    return lambda connection: connection.sendall(raw)


async def echo(scope: Scope, receive: Receive, send: Send) -> None:
    body, more = b"", True
    while more:
        message = await receive()
        body += message.get("body", b"")
        more = message.get("more_body", False)
    headers = dict(scope["headers"])
    status = int(headers.get(b"wanted-status", b"200"))
    returned = [(b"was", scope["method"].encode() + b" " + scope["path"].encode())]
    await send({"type": "http.response.start", "status": status, "headers": returned})
    await send({"type": "http.response.body", "body": body})


@pytest.fixture(scope="module")
def cluster() -> ClusterAuthority:
    return ClusterAuthority()


@pytest.fixture(scope="module")
def server(cluster: ClusterAuthority) -> Iterator[RunningListener]:
    manager = cluster.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, None)
    with run_listener(echo, context) as running:
        yield running


@pytest.mark.parametrize("size", [0, 1, 700_000])
def test_body_round_trips_through_echo_server(
    cluster: ClusterAuthority, server: RunningListener, size: int
) -> None:
    body = bytes(range(256)) * (size // 256) + bytes(size % 256)
    response = request(
        [server.endpoint],
        "POST",
        "/v1/echo",
        body=body,
        context=tls.client_context(cluster.control_der),
        trust_domain=TRUST_DOMAIN,
    )
    assert response.status == 200
    assert response.headers["was"] == "POST /v1/echo"
    assert response.body == body


def test_endpoint_may_be_a_host_name(cluster: ClusterAuthority, server: RunningListener) -> None:
    context = tls.client_context(cluster.control_der)
    response = request([f"localhost:{server.port}"], "GET", "/", context=context)
    assert response.status == 200


def test_status_403_is_returned_instead_of_raised(
    cluster: ClusterAuthority, server: RunningListener
):
    """The client leaves the interpretation of HTTP status codes to its caller."""
    response = request(
        [server.endpoint],
        "GET",
        "/",
        headers={"wanted-status": "403"},
        context=tls.client_context(cluster.control_der),
    )
    assert response.status == 403


def test_response_repr_omits_body() -> None:
    assert CANARY.decode() not in repr(https_client.Response(200, {}, CANARY))


def find_closed_endpoint() -> str:
    with socket.create_server(("127.0.0.1", 0)) as bound:
        return f"127.0.0.1:{bound.getsockname()[1]}"


def test_request_fails_over_to_next_reachable_manager(
    cluster: ClusterAuthority, server: RunningListener, tmp_path: Path
) -> None:
    response = request(
        [find_closed_endpoint(), f"unix:{tmp_path / 'missing'}", server.endpoint],
        "GET",
        "/",
        context=tls.client_context(cluster.control_der),
    )
    assert response.status == 200


def test_error_lists_every_address_when_all_managers_are_down(cluster: ClusterAuthority) -> None:
    down = [find_closed_endpoint(), find_closed_endpoint()]
    with pytest.raises(Unavailable) as caught:
        request(down, "GET", "/", context=tls.client_context(cluster.control_der))
    assert all(address in caught.value.message for address in down)
    with pytest.raises(Unavailable, match="no address given"):
        request([], "GET", "/")


@pytest.mark.parametrize(
    "endpoint", [":7443", "manager1:", "manager1:x", "m:٣", "m:65536", "a..b:1"]
)
def test_malformed_address_is_refused(cluster: ClusterAuthority, endpoint: str) -> None:
    with pytest.raises(InvalidRequest):
        request([endpoint], "GET", "/", context=tls.client_context(cluster.control_der))


def test_tcp_request_without_tls_is_refused(server: RunningListener) -> None:
    with pytest.raises(InvalidRequest, match="needs TLS"):
        request([server.endpoint], "GET", "/")


@pytest.mark.parametrize(
    ("path", "headers"),
    [("/a\r\nx: y", {}), ("/a b", {}), ("/", {"x": "a\r\ny: b"}), ("/", {"x y": "z"})],
    ids=str,
)
def test_header_injection_through_path_or_header_is_refused(
    tmp_path: Path, path: str, headers: dict[str, str]
) -> None:
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(tmp_path / "s"))
        listening.listen()
        with pytest.raises(InvalidRequest):
            request([f"unix:{tmp_path / 's'}"], "GET", path, headers=headers)


def test_client_uses_plain_http_on_the_admin_unix_socket(tmp_path: Path) -> None:
    raw = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
    with serve_once(tmp_path / "s", respond_with(raw)) as endpoint:
        assert request([endpoint], "GET", "/").body == b"ok"


def test_streamed_line_is_yielded_before_response_ends(tmp_path: Path) -> None:
    first_was_read = threading.Event()

    def respond(connection: socket.socket) -> None:
        connection.sendall(b'HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n6\r\n{"a":1\r\n')
        connection.sendall(b"2\r\n}\n\r\n")
        first_was_read.wait(30)
        connection.sendall(b'7\r\n{"b":2}\r\n0\r\n\r\n')

    with (
        serve_once(tmp_path / "s", respond) as endpoint,
        stream_lines([endpoint], "POST", "/") as stream,
    ):
        lines = stream.lines()
        assert next(lines) == b'{"a":1}'
        first_was_read.set()
        assert list(lines) == [b'{"b":2}']


CUT = [
    b"",
    b"HTTP/1.1 200 OK\r\n",
    b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf",
    b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n6\r\nha",
]
BROKEN = [
    *CUT,
    b"not http at all\r\n\r\n",
    b"HTTP/1.1 200 OK\r\nx: " + b"y" * 300_000 + b"\r\n\r\n",
]


@pytest.mark.parametrize("raw", BROKEN, ids=[str(raw[:40]) for raw in BROKEN])
@pytest.mark.parametrize(
    ("method", "meaning"), [("GET", (MalformedMessage, Unavailable)), ("POST", OutcomeUnknown)]
)
def test_broken_response_means_failure_for_a_get_but_unknown_outcome_for_a_post(
    tmp_path: Path,
    raw: bytes,
    method: str,
    meaning: type[ClusterError] | tuple[type[ClusterError], ...],
) -> None:
    with (
        serve_once(tmp_path / "s", respond_with(raw)) as endpoint,
        pytest.raises(meaning) as caught,
    ):
        request([endpoint], method, "/", body=CANARY)
    shown = f"{caught.value!r} {caught.value.__cause__!r} {caught.value.__context__!r}"
    assert CANARY.decode() not in shown


@pytest.mark.parametrize("raw", CUT, ids=str)
def test_truncated_response_to_get_raises_unavailable(tmp_path: Path, raw: bytes) -> None:
    """`Unavailable` makes commands try the next manager, as they do when a manager is down."""
    with (
        serve_once(tmp_path / "s", respond_with(raw)) as endpoint,
        pytest.raises(Unavailable, match="lost"),
    ):
        request([endpoint], "GET", "/")


@pytest.mark.parametrize(("method", "meaning"), [("GET", Unavailable), ("PUT", OutcomeUnknown)])
def test_request_to_silent_server_times_out(
    tmp_path: Path, method: str, meaning: type[ClusterError]
) -> None:
    gone = threading.Event()

    def say_nothing(_connection: socket.socket) -> None:
        gone.wait(30)

    with serve_once(tmp_path / "s", say_nothing) as endpoint:
        with pytest.raises(meaning):
            request([endpoint], method, "/", timeout_s=0.05)
        gone.set()


def test_timeout_limits_total_time_of_slow_response(tmp_path: Path) -> None:
    """A server that sends one byte at a time must not keep a request open beyond its timeout."""
    seconds = iter(range(1000))

    def respond(connection: socket.socket) -> None:
        connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: 10000\r\n\r\n")
        pause = threading.Event()
        while True:
            connection.sendall(b".")
            pause.wait(0.001)

    with (
        serve_once(tmp_path / "s", respond) as endpoint,
        pytest.raises(Unavailable, match="in time"),
    ):
        request([endpoint], "GET", "/", timeout_s=30, monotonic_s=lambda: float(next(seconds)))


def test_endless_response_raises_payload_too_large(tmp_path: Path) -> None:
    def respond(connection: socket.socket) -> None:
        connection.sendall(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n")
        while True:
            connection.sendall(bytes(65_536))

    with serve_once(tmp_path / "a", respond) as endpoint, pytest.raises(PayloadTooLarge):
        request([endpoint], "GET", "/")
    with (
        serve_once(tmp_path / "b", respond) as endpoint,
        pytest.raises(PayloadTooLarge),
        stream_lines([endpoint], "GET", "/") as stream,
    ):
        next(stream.lines())


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_rejected_client_certificate_raises_unauthenticated(
    cluster: ClusterAuthority, method: str
) -> None:
    """A request that fails in the TLS handshake was never executed. The error must report failed
    authentication, instead of leaving the user unsure whether the request took effect.
    """
    manager, foreign = cluster.issue(Kind.MANAGER), ClusterAuthority().issue(Kind.NODE)
    closed = tls.server_context(manager.chain_pem, manager.key_pem, cluster.control_der)
    refused = tls.client_context(cluster.control_der, foreign.chain_pem, foreign.key_pem)
    with run_listener(echo, closed) as running, pytest.raises(Unauthenticated, match="expired"):
        request([running.endpoint], method, "/", context=refused, trust_domain=TRUST_DOMAIN)


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_next_manager_is_tried_after_certificate_is_rejected(
    cluster: ClusterAuthority, method: str
) -> None:
    """A manager whose clock is behind refuses a new client certificate as not yet valid. Other
    managers may accept it, so the client must not give up after one refusal.
    """
    manager, node = cluster.issue(Kind.MANAGER), cluster.issue(Kind.NODE)
    refusing = tls.server_context(
        manager.chain_pem, manager.key_pem, ClusterAuthority().control_der
    )
    accepting = tls.server_context(manager.chain_pem, manager.key_pem, cluster.control_der)
    client = tls.client_context(cluster.control_der, node.chain_pem, node.key_pem)
    reached: list[str] = []
    with run_listener(echo, refusing) as first, socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        with run_listener(echo, accepting) as second:
            both = [first.endpoint, second.endpoint]
            response = request(both, method, "/", context=client, on_connect=reached.append)
        assert response.status == 200
        assert reached == both
        with pytest.raises(Unauthenticated, match="expired"):
            request(
                [first.endpoint, f"127.0.0.1:{down.getsockname()[1]}"], method, "/", context=client
            )


def test_connection_lost_after_authenticated_post_raises_outcome_unknown(cluster: ClusterAuthority):
    manager, node = cluster.issue(Kind.MANAGER), cluster.issue(Kind.NODE)
    context = tls.server_context(manager.chain_pem, manager.key_pem, cluster.control_der)
    client = tls.client_context(cluster.control_der, node.chain_pem, node.key_pem)
    registry = ConnectionRegistry(TRUST_DOMAIN, Clock())

    async def cut_changes(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["method"] == "POST":
            registry.cut("spiffe://lab.test/node/one")
        await echo(scope, receive, send)

    with run_listener(cut_changes, context, registry=registry) as running:
        assert request([running.endpoint], "GET", "/", context=client).status == 200
        with pytest.raises(OutcomeUnknown):
            request([running.endpoint], "POST", "/", context=client)


def test_client_returns_a_413_response_that_arrives_during_the_upload(cluster: ClusterAuthority):
    """A server may refuse an oversized request and close the connection while the client is still
    sending. The client must return that response instead of a connection error.
    """

    async def too_large(scope: Scope, receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": 413, "headers": []})
        await send({"type": "http.response.body", "body": b""})

    manager = cluster.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, None)
    client = tls.client_context(cluster.control_der)
    with run_listener(too_large, context, loop_factory=uvloop.new_event_loop) as running:
        response = request([running.endpoint], "POST", "/", body=bytes(4_000_000), context=client)
    assert response.status == 413
