"""Checks the uvicorn internals that let a manager identify callers and close connections.

Every test runs on asyncio's loop and on uvloop, which close TLS differently.
"""

import asyncio
import gc
import json
import socket
from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from typing import cast

import pytest
import uvloop
from websockets.exceptions import ConnectionClosed, WebSocketException
from websockets.sync.client import ClientConnection, connect

from strongroom.cluster.api.peer import (
    ConnectionRegistry,
    PeerHttpProtocol,
    PeerWebSocketProtocol,
    caller_of,
)
from strongroom.cluster.api.refused import Refused
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki import tls
from strongroom.cluster.pki.tls import key_id_of
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority, Credential
from tests.harness.components.serving import (
    LoopFactory,
    Receive,
    RunningListener,
    Scope,
    Send,
    run_listener,
)
from tests.harness.fakes.clock import ManualClock


@pytest.fixture(scope="module")
def cluster() -> ClusterAuthority:
    return ClusterAuthority()


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def loop_factory(request: pytest.FixtureRequest) -> LoopFactory:
    factory: LoopFactory = request.param
    return factory


async def echo_identity(scope: Scope, receive: Receive, send: Send) -> None:
    """Act as an ASGI application that responds with the identity in the client's certificate. On a
    WebSocket, send that identity in reply to every message.
    """
    caller = caller_of(scope)
    name = str(caller.identity) if caller is not None else "nobody"
    if scope["type"] == "websocket":
        await receive()
        await send({"type": "websocket.accept"})
        while (await receive())["type"] == "websocket.receive":
            await send({"type": "websocket.send", "text": name})
        return
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": json.dumps([name]).encode()})


@pytest.fixture
def server(cluster: ClusterAuthority, loop_factory: LoopFactory) -> Iterator[RunningListener]:
    manager = cluster.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, cluster.control_der)
    with run_listener(echo_identity, context, loop_factory=loop_factory) as running:
        yield running


def fetch_identity(
    cluster: ClusterAuthority, server: RunningListener, who: Credential | None, **headers: str
) -> str:
    chain, key = (who.chain_pem, who.key_pem) if who is not None else (None, None)
    context = tls.client_context(cluster.control_der, chain, key)
    response = request(
        [server.endpoint], "GET", "/", headers=headers, context=context, trust_domain=TRUST_DOMAIN
    )
    (name,) = json.loads(response.body)
    return str(name)


def open_websocket(
    cluster: ClusterAuthority, server: RunningListener, who: Credential
) -> ClientConnection:
    context = tls.client_context(cluster.control_der, who.chain_pem, who.key_pem)
    return connect(
        f"wss://{server.endpoint}/", ssl=context, compression=None, proxy=None, ping_interval=None
    )


def fetch_identity_over(websocket: ClientConnection) -> str:
    websocket.send("who am i")
    return str(websocket.recv(timeout=30))


def test_http_handler_sees_the_identity_of_the_client_certificate(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    assert (
        fetch_identity(cluster, server, cluster.issue(Kind.NODE, "n1"))
        == "spiffe://lab.test/node/n1"
    )
    assert (
        fetch_identity(cluster, server, cluster.issue(Kind.OPERATOR, "o"))
        == "spiffe://lab.test/operator/o"
    )


def test_websocket_handler_sees_the_identity_of_the_client_certificate(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    with open_websocket(cluster, server, cluster.issue(Kind.NODE, "n1")) as websocket:
        assert fetch_identity_over(websocket) == "spiffe://lab.test/node/n1"


def test_every_keep_alive_request_has_the_callers_identity(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    """A client's certificate is checked once per connection, but uvicorn creates a new ASGI scope
    for each request. The identity must be in every scope, or later requests on that connection
    would appear anonymous.
    """
    who = cluster.issue(Kind.NODE, "n1")
    context = tls.client_context(cluster.control_der, who.chain_pem, who.key_pem)
    with (
        socket.create_connection(("127.0.0.1", server.port), timeout=30) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        for _ in range(3):
            connection.sendall(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
            response = b""
            while b"]" not in response:
                response += connection.recv(4096)
            assert b"spiffe://lab.test/node/n1" in response


def test_listener_without_client_certificates_identifies_no_caller(
    cluster: ClusterAuthority, loop_factory: LoopFactory
) -> None:
    manager = cluster.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, None)
    with run_listener(echo_identity, context, loop_factory=loop_factory) as running:
        assert fetch_identity(cluster, running, cluster.issue(Kind.NODE)) == "nobody"
        assert running.registry.total() == 0


def test_listener_without_tls_identifies_no_caller(loop_factory: LoopFactory) -> None:
    with run_listener(echo_identity, None, loop_factory=loop_factory) as running:
        with socket.create_connection(("127.0.0.1", running.port), timeout=30) as plain:
            plain.sendall(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            response = b""
            while chunk := plain.recv(4096):
                response += chunk
        assert b"nobody" in response


@pytest.mark.parametrize(
    "header",
    ["x-forwarded-client-cert", "x-client-identity", "strongroom.caller", "ssl-client-cert"],
)
def test_request_header_cannot_override_the_callers_identity(
    cluster: ClusterAuthority, server: RunningListener, header: str
) -> None:
    claims = {header: "spiffe://lab.test/operator/root"}
    response = fetch_identity(cluster, server, cluster.issue(Kind.NODE, "n1"), **claims)
    assert response == "spiffe://lab.test/node/n1"


def test_request_is_anonymous_if_its_asgi_scope_has_no_valid_caller_object() -> None:
    assert caller_of({"type": "http"}) is None
    assert caller_of({"state": {"strongroom.caller": "spiffe://lab.test/operator/root"}}) is None


def test_connection_registry_counts_only_open_connections(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    who = cluster.issue(Kind.NODE)
    with open_websocket(cluster, server, who) as first, open_websocket(cluster, server, who):
        fetch_identity_over(first)
        assert server.call(lambda: server.registry.count("spiffe://lab.test/node/one")) == 2
    server.wait_until(lambda: server.registry.total() == 0)
    assert server.call(lambda: server.registry.count("spiffe://lab.test/node/one")) == 0


def test_shutdown_does_not_fail_after_the_client_closed_its_websocket(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    def protocol() -> PeerWebSocketProtocol:
        (watched,) = server.registry._by_transport.values()
        found = watched.transport.get_protocol()
        return cast("PeerWebSocketProtocol", found)

    with open_websocket(cluster, server, cluster.issue(Kind.NODE)) as websocket:
        fetch_identity_over(websocket)
        served = server.call(protocol)
    server.wait_until(lambda: server.registry.total() == 0)
    assert not served.close_sent
    server.call(served.shutdown)


def test_closed_connections_are_freed_without_the_garbage_collector(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    """Each connection holds tens of kilobytes of TLS buffers, and Python's cycle collector rarely
    runs. If closed connections were part of reference cycles, their buffers would pile up in the
    manager's memory.
    """
    who = cluster.issue(Kind.NODE)

    def known() -> int:
        return sum(issubclass(type(instance), PeerHttpProtocol) for instance in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = server.call(known)
        fetch_identity(cluster, server, who)
        with open_websocket(cluster, server, who) as websocket:
            fetch_identity_over(websocket)
            assert server.call(server.registry.total) == 1
        server.wait_until(lambda: server.registry.total() == 0 and known() <= before)
    finally:
        gc.enable()


def test_disconnecting_an_identity_closes_all_its_connections_and_no_others(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    """A node can have connections with several certificates, for example after a renewal.
    Disconnecting that node must close all of them, whichever certificate they use.
    """
    thief, renewed = (cluster.issue(Kind.NODE, "thief") for _ in range(2))
    with (
        open_websocket(cluster, server, thief) as first,
        open_websocket(cluster, server, renewed) as second,
        open_websocket(cluster, server, cluster.issue(Kind.NODE, "other")) as kept,
    ):
        for cut in (first, second):
            assert fetch_identity_over(cut) == "spiffe://lab.test/node/thief"
        assert server.call(lambda: server.registry.cut("spiffe://lab.test/node/thief")) == 2
        for cut in (first, second):
            with pytest.raises(ConnectionClosed):
                fetch_identity_over(cut)
        assert fetch_identity_over(kept) == "spiffe://lab.test/node/other"
        assert server.call(lambda: server.registry.cut("spiffe://lab.test/node/thief")) == 0


@pytest.mark.threat("T-94")
def test_connections_are_closed_when_their_ca_is_no_longer_trusted(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    (trusted,) = cluster.control_der
    other = cluster.create_control_authority().to_der()[0]
    with open_websocket(cluster, server, cluster.issue(Kind.NODE, "one")) as connection:
        assert server.call(lambda: server.registry.cut_untrusted({key_id_of(trusted)})) == 0
        assert fetch_identity_over(connection) == "spiffe://lab.test/node/one"
        assert server.call(lambda: server.registry.cut_untrusted({key_id_of(other)})) == 1
        with pytest.raises(ConnectionClosed):
            fetch_identity_over(connection)


def test_connection_is_closed_when_its_certificate_expires(
    cluster: ClusterAuthority, loop_factory: LoopFactory
) -> None:
    manager = cluster.issue(Kind.MANAGER)
    short, long = cluster.issue(Kind.NODE), cluster.issue(Kind.NODE, "long", ttl=timedelta(days=1))
    context = tls.server_context(manager.chain_pem, manager.key_pem, cluster.control_der)
    clock = ManualClock(Clock().now())
    registry = ConnectionRegistry(TRUST_DOMAIN, clock, look_again_s=0.01)
    with (
        run_listener(
            echo_identity, context, loop_factory=loop_factory, registry=registry
        ) as running,
        open_websocket(cluster, running, short) as ending,
        open_websocket(cluster, running, long) as staying,
    ):
        assert fetch_identity_over(ending) == "spiffe://lab.test/node/one"
        clock.advance(timedelta(hours=2))
        with pytest.raises(ConnectionClosed):
            ending.recv(timeout=60)
        assert fetch_identity_over(staying) == "spiffe://lab.test/node/long"


def test_client_certificate_is_refused_if_expired_by_the_managers_clock(
    cluster: ClusterAuthority, loop_factory: LoopFactory
) -> None:
    manager, node = cluster.issue(Kind.MANAGER), cluster.issue(Kind.NODE)
    context = tls.server_context(manager.chain_pem, manager.key_pem, cluster.control_der)
    later = ManualClock(Clock().now() + timedelta(hours=2))
    registry = ConnectionRegistry(TRUST_DOMAIN, later)
    with (
        run_listener(
            echo_identity, context, loop_factory=loop_factory, registry=registry
        ) as running,
        pytest.raises((OSError, WebSocketException)),
        open_websocket(cluster, running, node) as websocket,
    ):
        fetch_identity_over(websocket)


def test_client_certificate_from_another_trust_domain_is_refused(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    """The trust domain is the cluster's name in a certificate. The test connects with two
    certificates that differ only in that name, to prove that nothing else causes the refusal.
    """
    with open_websocket(cluster, server, cluster.forge(["spiffe://lab.test/node/x"])) as known:
        assert fetch_identity_over(known) == "spiffe://lab.test/node/x"
    alien = cluster.forge(["spiffe://other.test/node/x"])
    with (
        pytest.raises((OSError, WebSocketException)),
        open_websocket(cluster, server, alien) as websocket,
    ):
        fetch_identity_over(websocket)
    assert server.refused == {Refused.CERTIFICATE: 1}


def has_more_failed_handshakes(server: RunningListener, before: int) -> bool:
    return server.refused[Refused.HANDSHAKE] > before


def test_failed_tls_handshakes_are_counted(
    cluster: ClusterAuthority, server: RunningListener
) -> None:
    """A handshake counts as failed if the client has no certificate, has one from another CA, or
    does not speak TLS.
    """
    assert (
        fetch_identity(cluster, server, cluster.issue(Kind.NODE, "n1"))
        == "spiffe://lab.test/node/n1"
    )
    assert server.refused == {}
    foreign = ClusterAuthority().issue(Kind.NODE, "n1")
    for shown in (None, foreign):
        before = server.refused[Refused.HANDSHAKE]
        with pytest.raises((OSError, ClusterError)):
            fetch_identity(cluster, server, shown)
        server.wait_until(partial(has_more_failed_handshakes, server, before))
    before = server.refused[Refused.HANDSHAKE]
    with socket.create_connection(("127.0.0.1", server.port), timeout=30) as plain:
        plain.sendall(b"GET / HTTP/1.1\r\n\r\n")
        server.wait_until(lambda: server.refused[Refused.HANDSHAKE] == before + 1)
    assert set(server.refused) == {Refused.HANDSHAKE}


@pytest.mark.control("T-10", without="cluster/api/peer.py::ConnectionRegistry")
def test_open_websocket_keeps_working_until_the_server_disconnects_the_caller(
    cluster: ClusterAuthority, server: RunningListener, monkeypatch: pytest.MonkeyPatch
) -> None:
    thief = cluster.issue(Kind.NODE, "thief")
    with open_websocket(cluster, server, thief) as connection:
        assert fetch_identity_over(connection) == "spiffe://lab.test/node/thief"
        with monkeypatch.context() as without:
            without.setattr(ConnectionRegistry, "_cut_all", lambda *_: 0)
            server.call(lambda: server.registry.cut("spiffe://lab.test/node/thief"))
            assert fetch_identity_over(connection) == "spiffe://lab.test/node/thief"
        server.call(lambda: server.registry.cut("spiffe://lab.test/node/thief"))
        with pytest.raises(ConnectionClosed):
            fetch_identity_over(connection)
