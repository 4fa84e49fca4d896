"""Sends oversized and malformed input to every listener of a real manager.

Afterwards the cluster must still work, without an internal error, and without having echoed or
logged the input.
"""

import json
import random
import socket
import ssl
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest
from fastapi import FastAPI

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.https_client import request
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    Credential,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.components.serving import run_listener
from tests.harness.security.attacker import (
    RawSession,
    build_anonymous_credential,
    build_hello,
    connect_tls,
    count_open_files,
    join_node,
    send_and_read_all,
)

pytestmark = pytest.mark.threat("T-16")

CANARY = "c4n4ry-9f1e77d2"
DEEP = b"[" * 100_000 + b"]" * 100_000
HOST = b"host: x\r\nconnection: close\r\n"


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=1) as cluster:
        cluster.create_secret("held", b"held-value")
        cluster.create_service("red", 20_003, "held")
        yield cluster
        failed = [
            line for line in cluster.managers[0].text().splitlines() if "request.failed" in line
        ]
        assert failed == [], "a request failed inside the manager"
        assert CANARY not in cluster.managers[0].text() + cluster.agents[0].text()


@pytest.fixture(autouse=True)
def cluster_health_check(cluster: RunningCluster) -> Iterator[None]:
    """Check after each test that the manager and the agent still work."""
    yield
    assert cluster.call("GET", "/v1/status").status == 200
    assert cluster.node("n1")["state"] == "ready"
    assert cluster.agents[0].read("red", "held") == b"held-value"
    assert all(process.running for process in (*cluster.managers, *cluster.agents))


def build_connectors(cluster: RunningCluster) -> dict[str, Callable[[], socket.socket]]:
    """Map each of a manager's listeners (api, join, admin) to a function that connects to it."""
    manager = cluster.managers[0]
    assert cluster.operator is not None
    operator, anonymous = cluster.operator.context(), build_anonymous_credential(cluster).context()

    def admin() -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(30)
        connection.connect(str(manager.admin_socket))
        return connection

    return {
        "api": lambda: connect_tls(manager.api, operator),
        "join": lambda: connect_tls(manager.join, anonymous, source="127.0.0.9"),
        "admin": admin,
    }


RAW_REQUESTS = {
    "garbage": bytes(range(256)) * 16,
    "http2": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    "long-path": b"GET /" + b"a" * 200_000 + b" HTTP/1.1\r\n" + HOST + b"\r\n",
    "many-headers": b"GET / HTTP/1.1\r\n" + b"x: y\r\n" * 50_000 + HOST + b"\r\n",
    "many-parameters": b"GET /v1/secrets?" + b"label&" * 10_000 + b" HTTP/1.1\r\n" + HOST + b"\r\n",
    "endless-header": b"GET / HTTP/1.1\r\nx: " + b"a" * 2_000_000,
    "nul-path": b"GET /v1/secrets/%00%00 HTTP/1.1\r\n" + HOST + b"\r\n",
    "dots": b"GET /v1/../v1/secrets/..%2f..%2fetc%2fpasswd HTTP/1.1\r\n" + HOST + b"\r\n",
    "bad-utf8-path": b"GET /v1/secrets/%ff%fe?name=%ff HTTP/1.1\r\n" + HOST + b"\r\n",
    "negative-length": b"POST /v1/enrol HTTP/1.1\r\ncontent-length: -1\r\n" + HOST + b"\r\n",
    "huge-length": b"POST /v1/enrol HTTP/1.1\r\ncontent-length: 99999999999\r\n" + HOST + b"\r\n",
    "two-lengths": b"POST /v1/enrol HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n"
    + HOST
    + b"\r\nab",
    "smuggled": b"POST /v1/enrol HTTP/1.1\r\ncontent-length: 3\r\ntransfer-encoding: chunked\r\n"
    + HOST
    + b"\r\n0\r\n\r\nGET /readyz HTTP/1.1\r\n\r\n",
    "bad-chunk": b"POST /v1/enrol HTTP/1.1\r\ntransfer-encoding: chunked\r\n"
    + HOST
    + b"\r\nzz\r\n",
    "websocket-elsewhere": b"GET /v1/secrets HTTP/1.1\r\nhost: x\r\nupgrade: websocket\r\n"
    b"connection: upgrade\r\nsec-websocket-version: 13\r\n"
    b"sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n",
}


@pytest.mark.parametrize("listener", ["api", "join", "admin"])
@pytest.mark.parametrize("name", RAW_REQUESTS)
def test_malformed_request_is_refused(cluster: RunningCluster, listener: str, name: str) -> None:
    with build_connectors(cluster)[listener]() as connection:
        response = send_and_read_all(connection, RAW_REQUESTS[name])
    # The manager may close the connection without a response.
    assert response == b"" or response.startswith(b"HTTP/1.1 4"), response[:200]


def test_well_formed_request_succeeds_on_every_listener(cluster: RunningCluster) -> None:
    """If a listener refused every request, the tests of malformed requests would prove nothing."""
    paths = {"api": b"/openapi.json", "join": b"/healthz", "admin": b"/admin/status"}
    for listener, path in paths.items():
        with build_connectors(cluster)[listener]() as connection:
            response = send_and_read_all(
                connection, b"GET " + path + b" HTTP/1.1\r\n" + HOST + b"\r\n"
            )
        assert response.startswith(b"HTTP/1.1 200"), (listener, response[:200])


def test_plain_http_to_tls_port_gets_no_http_response(cluster: RunningCluster) -> None:
    for address in (cluster.managers[0].api_port, cluster.managers[0].join_port):
        with socket.create_connection(("127.0.0.1", address), timeout=30) as plain:
            assert b"HTTP" not in send_and_read_all(plain, b"GET / HTTP/1.1\r\n\r\n")


@pytest.mark.parametrize("chunked", [False, True], ids=["declared", "chunked"])
def test_oversized_request_body_is_refused(cluster: RunningCluster, chunked: bool) -> None:
    for listener, path in (("join", b"/v1/join"), ("api", b"/v1/services")):
        size = 3_000_000
        framing = b"transfer-encoding: chunked" if chunked else b"content-length: %d" % size
        head = b"POST " + path + b" HTTP/1.1\r\n" + framing + b"\r\n" + HOST + b"\r\n"
        body = b"a" * size if not chunked else b"%x\r\n%s\r\n0\r\n\r\n" % (size, b"a" * size)
        with build_connectors(cluster)[listener]() as connection:
            response = send_and_read_all(connection, head + body)
        # The manager may close the connection while the client is still sending.
        assert response[:12] in {b"", b"HTTP/1.1 413"}


def test_slow_anonymous_clients_are_dropped_and_do_not_block_others(
    cluster: RunningCluster,
) -> None:
    unfinished = b"POST /v1/join HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n{"
    context = build_anonymous_credential(cluster).context()
    address = cluster.managers[0].join
    before = count_open_files(cluster.managers[0].pid)
    held: list[ssl.SSLSocket] = []
    for _ in range(45):  # within the rate of one address
        connection = connect_tls(address, context, source="127.0.0.8")
        connection.sendall(unfinished)
        held.append(connection)
    with connect_tls(address, context) as other:
        ready = b"GET /readyz HTTP/1.1\r\n" + HOST + b"\r\n"
        assert send_and_read_all(other, ready).startswith(b"HTTP/1.1 200")
    assert all(
        send_and_read_all(connection, b"")[:12] in {b"", b"HTTP/1.1 429"} for connection in held
    )
    for connection in held:
        connection.close()
    pid = cluster.managers[0].pid
    wait_until(lambda: count_open_files(pid) <= before + 5, "the manager closed every descriptor")


def test_anonymous_requests_are_rate_limited_per_address(cluster: RunningCluster) -> None:
    context, address = build_anonymous_credential(cluster).context(), cluster.managers[0].join
    ask = b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n"
    with connect_tls(address, context, source="127.0.0.7") as connection:
        connection.sendall(ask * 80)
        response = b""
        while b"429" not in response:
            response += connection.recv(65_536)
    assert b"200" in response
    with connect_tls(address, context) as other:
        assert (
            send_and_read_all(other, ask.replace(b"\r\n\r\n", b"\r\nconnection: close\r\n\r\n"))[
                9:12
            ]
            == b"200"
        )


# --- the session ---------------------------------------------------------------------------------

FRAMES: dict[str, list[wire.FromAgent | bytes | str]] = {
    "text": ["hello"],
    "text-later": [build_hello(), "hello"],
    "empty": [b""],
    "ack-first": [wire.Ack(wire.RevisionPair(0, "", 0), ())],
    "two-hellos": [build_hello(), build_hello()],
    "unknown-tag": [msgspec.msgpack.encode({"type": "root"})],
    "not-a-map": [msgspec.msgpack.encode([1, 2, 3])],
    "deep": [b"\x91" * 100_000 + b"\xc0"],
    "announced-length": [b"\xdf\xff\xff\xff\xff"],
    "bad-utf8": [wire.encode(build_hello()).replace(b"kernel", b"\xff\xfe\xfd\xfc\xfb\xfa")],
    "unknown-format": [build_hello(formats=(99,))],
    "manager's-message": [wire.encode(wire.Wipe("evicted"))],
    "too-large": [b"\xc6" + bytes(2 * wire.MAX_AGENT_MESSAGE_BYTES)],
    "bad-csr": [build_hello(), *([wire.SigningRequest(b"\x30\x80" * 1000)] * 6)],
}


@pytest.mark.parametrize("name", FRAMES)
def test_malformed_frame_ends_agent_session(cluster: RunningCluster, name: str) -> None:
    session = RawSession(cluster.managers[0], join_hostile_node(cluster))
    for frame in FRAMES[name]:
        session.send(frame)
    rest = session.receive_until_closed()
    allowed = (wire.Welcome, wire.Refusal, wire.Snapshot, wire.Values)
    assert all(isinstance(message, allowed) for message in rest)


def test_random_websocket_frames_end_an_agent_session_without_harming_the_manager(
    cluster: RunningCluster, seed: int
) -> None:
    draw = random.Random(seed)
    whole = wire.encode(build_hello(held=(wire.VersionKey("a" * 26, 1),)))
    for _ in range(20):
        session = RawSession(cluster.managers[0], join_hostile_node(cluster))
        changed = bytearray(whole)
        for _ in range(draw.randrange(1, 6)):
            changed[draw.randrange(len(changed))] = draw.randrange(256)
        session.send(bytes(changed))
        session.send(draw.randbytes(draw.randrange(300)))
        session.receive_until_closed()


def test_node_cannot_falsify_the_status_of_a_service_on_another_node(
    cluster: RunningCluster,
):
    """A hostile node reports an error and 10,000 received secret versions for a service that runs
    on a different node. The status that the manager shows for that service must not change.
    """
    keys = tuple(wire.VersionKey(f"{number:026}", number) for number in range(10_000))
    session = RawSession(cluster.managers[0], join_hostile_node(cluster))
    session.hello(held=keys)
    result = wire.ServiceResult(fetch_service_id(cluster), keys, "e" * 100_000, 2**40)
    for _ in range(3):
        session.send(wire.Ack(wire.RevisionPair(0, "", 0), (result,), ("x",)))
    session.send(wire.LeaseRequest(7))
    while not isinstance(message := session.receive(), wire.Lease):
        assert message is not None, "the session ended"
    session.close()
    (task,) = cluster.ok("GET", "/v1/services/red/tasks")["tasks"]
    assert [reference["version_mounted"] for reference in task["references"]] == [1]
    assert task.get("error", "") == ""


def join_hostile_node(cluster: RunningCluster) -> Credential:
    """Join a node without starting an agent, and return its certificate for use in attacks."""
    if "hostile" not in _NODES or _NODES["hostile"][0] is not cluster:
        _NODES["hostile"] = (cluster, join_node(cluster, "hostile")[0])
    return _NODES["hostile"][1]


_NODES: dict[str, tuple[RunningCluster, Credential]] = {}


def fetch_service_id(cluster: RunningCluster) -> str:
    return str(cluster.ok("GET", "/v1/services/red")["id"])


# --- what is echoed ------------------------------------------------------------------------------

JSON_ROUTES = (
    ("api", "PATCH", "/v1/secrets/held/labels"),
    ("api", "POST", "/v1/services"),
    ("api", "PUT", "/v1/services/red"),
    ("api", "PATCH", "/v1/nodes/n1"),
    ("api", "POST", "/v1/tokens"),
    ("api", "POST", "/v1/operators"),
    ("api", "POST", "/v1/renew"),
    ("api", "POST", "/v1/renew/confirm"),
    ("api", "POST", "/v1/issue"),
    ("join", "POST", "/v1/join"),
    ("join", "POST", "/v1/return"),
    ("join", "POST", "/v1/trust"),
    ("join", "POST", "/v1/enrol"),
    ("join", "POST", "/v1/join-manager"),
    ("admin", "POST", "/admin/init"),
    ("admin", "POST", "/admin/join"),
    ("admin", "POST", "/admin/unlock"),
    ("admin", "POST", "/admin/operator-renew"),
)
BODIES: tuple[object, ...] = (
    {"valeu": CANARY},
    {CANARY: CANARY},
    {f" - at `$.{CANARY}`": 1},
    CANARY,
    [CANARY],
    {"role": CANARY, "token": CANARY, "csr": CANARY, "spec": CANARY, "add": CANARY},
    {"role": CANARY},
    {"availability": CANARY},
    {"csr": CANARY},
    {"token": CANARY, "csr": "AAAA", "name": "n"},
    {"unlock_key": CANARY},
    {"unlock_key": CANARY, "token": "t", "managers": []},
    {"unlock_key": CANARY, "engine": CANARY, "trust_domain": "t", "operator": "o", "csr": ""},
    {"add": {"a": {"b": CANARY}}},
    {"name": "x", "references": [{"source": CANARY, "valeu": CANARY}]},
    {"name": "x", "references": [{"source": "held", "mode": CANARY}]},
    {"name": "x", "references": [{"source": "held", "version": CANARY}]},
    {"name": "x", "on_change": {"signal": CANARY}},
    {"name": "x", "on_change": {"comand": [CANARY]}},
)


@pytest.mark.threat("T-17")
@pytest.mark.parametrize(("listener", "method", "path"), JSON_ROUTES)
def test_invalid_body_is_not_echoed_in_error_response(
    cluster: RunningCluster, listener: str, method: str, path: str
) -> None:
    bodies = [json.dumps(body).encode() for body in BODIES]
    bodies += [CANARY.encode(), b'{"' + CANARY.encode(), CANARY.encode() + b"\xff", DEEP]
    for number, body in enumerate(bodies):
        response, headers = send_request(cluster, listener, method, path, body, number)
        assert b'"code"' in response, (body[:80], response)
        assert CANARY.encode() not in response + headers, body[:80]


@pytest.mark.threat("T-17")
@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", f"/v1/rollouts/aaaa?wait={CANARY}"),
        ("POST", f"/v1/secrets?nmae={CANARY}"),
        ("POST", f"/v1/secrets?name=..%2f{CANARY}"),
        ("POST", f"/v1/secrets?name=new&label={CANARY}"),
        ("POST", f"/v1/secrets?name=new&label=a=b&label=a={CANARY}"),
        ("GET", f"/{CANARY}"),
        (CANARY.upper(), "/v1/status"),
    ],
)
def test_invalid_url_or_method_is_not_echoed_in_error_response(
    cluster: RunningCluster, method: str, path: str
) -> None:
    for body in (b"", CANARY.encode()):
        response, headers = send_request(cluster, "api", method, path, body, 0)
        assert headers.startswith(b"HTTP/1.1 4")
        assert CANARY.encode() not in (response + headers).lower()


@pytest.mark.threat("T-17")
@pytest.mark.parametrize("header", ["strongroom-revision", "strongroom-request-id"])
def test_invalid_header_is_not_echoed_in_error_response(
    cluster: RunningCluster, header: str
) -> None:
    assert cluster.operator is not None
    response = request(
        [cluster.managers[0].api], "POST", "/v1/tokens", body=b'{"role":"worker"}',
        headers={header: CANARY}, context=cluster.operator.context(), trust_domain=TRUST_DOMAIN,
    )  # fmt: skip
    assert response.status == 400
    assert CANARY.encode() not in response.body


@pytest.mark.threat("T-17")
def test_refused_secret_value_is_not_echoed_in_error_response(cluster: RunningCluster) -> None:
    value = (CANARY * 40_000).encode()
    assert len(value) > 512_000
    for path, body in (
        ("/v1/secrets?name=large", value[:512_000]),
        ("/v1/secrets?name=large", value),
        ("/v1/secrets?name=held", CANARY.encode()),
        ("/v1/secrets/no-such/versions", CANARY.encode()),
        ("/v1/secrets?name=", CANARY.encode()),
    ):
        response, headers = send_request(cluster, "api", "POST", path, body, 0)
        assert CANARY.encode() not in response + headers
        assert b'"code"' in response


@pytest.mark.threat("T-17")
@pytest.mark.control("T-17", without="cluster/api/error_map.py::install")
def test_default_fastapi_error_handler_echoes_invalid_input() -> None:
    """Echoed input could contain a secret, so the manager replaces FastAPI's default handler."""
    app: Any = FastAPI()  # its ASGI types and ours differ in name only

    async def create(body: dict[str, int]) -> None:
        """Do nothing. This route exists only so that FastAPI validates a request body."""

    app.add_api_route("/", create, methods=["POST"])
    content = json.dumps({"valeu": CANARY}).encode()
    head = b"POST / HTTP/1.1\r\ncontent-type: application/json\r\ncontent-length: %d\r\n"
    sent = head % len(content) + HOST + b"\r\n" + content
    with (
        run_listener(app, None) as running,
        socket.create_connection(("127.0.0.1", running.port), timeout=30) as plain,
    ):
        response = send_and_read_all(plain, sent)
    assert response.startswith(b"HTTP/1.1 422")
    assert CANARY.encode() in response


def send_request(
    cluster: RunningCluster, listener: str, method: str, path: str, body: bytes, number: int
) -> tuple[bytes, bytes]:
    """Send an HTTP request to the manager's `listener`, and return the response's body and headers.

    The join listener limits requests per client address, so each `number` connects to it from a
    different loopback address.
    """
    head = f"{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n"
    sent = f"{head}content-length: {len(body)}\r\n\r\n".encode() + body
    manager = cluster.managers[0]
    if listener == "join":
        source = f"127.0.1.{number + 1}"
        opened: socket.socket = connect_tls(
            manager.join, build_anonymous_credential(cluster).context(), source
        )
    else:
        opened = build_connectors(cluster)[listener]()
    with opened as connection:
        headers, _, response = send_and_read_all(connection, sent).partition(b"\r\n\r\n")
    return response, headers
