"""An operator who removes themselves gets the response, but keeps no other connection."""

import asyncio
import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
import uvloop

from strongroom.cluster.api import peer
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.serving import Receive, RunningListener, Scope, Send, run_listener

pytestmark = pytest.mark.threat("T-27")

OWN_REMOVAL = "DELETE /v1/operators/ada"
OTHER_REQUEST = "GET /v1/secrets"


@dataclass
class SlowApplication:
    """An ASGI application that records each request, and responds once `may_respond` is set."""

    requests: list[str] = field(default_factory=list)
    may_respond: asyncio.Event = field(default_factory=asyncio.Event)

    async def __call__(self, scope: Scope, _receive: Receive, send: Send) -> None:
        self.requests.append(f"{scope['method']} {scope['path']}")
        await self.may_respond.wait()
        headers = [(b"content-length", b"4")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": b"done"})


@dataclass
class Site:
    authority: ClusterAuthority
    application: SlowApplication
    server: RunningListener

    def send(self, *requests: str, kind: Kind = Kind.OPERATOR) -> ssl.SSLSocket:
        """Send `requests` as "ada" on a new connection, and wait until the first has started."""
        ada = self.authority.issue(kind, "ada")
        context = tls.client_context(self.authority.control_der, ada.chain_pem, ada.key_pem)
        plain = socket.create_connection(("127.0.0.1", self.server.port), timeout=30)
        connection = context.wrap_socket(plain, server_hostname="127.0.0.1")
        started = len(self.application.requests)
        heads = [f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n" for line in requests]
        connection.sendall("".join(heads).encode())
        self.server.wait_until(lambda: len(self.application.requests) > started)
        return connection

    def revoke(self, kind: Kind = Kind.OPERATOR) -> None:
        self.server.call(lambda: self.server.registry.cut(f"spiffe://lab.test/{kind.value}/ada"))

    def respond(self) -> None:
        self.server.call(self.application.may_respond.set)


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    authority, application = ClusterAuthority(), SlowApplication()
    manager = authority.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, authority.control_der)
    with run_listener(application, context, loop_factory=request.param) as server:
        running = Site(authority, application, server)
        yield running
        running.respond()


def read_until_closed(connection: ssl.SSLSocket) -> bytes:
    received = b""
    with suppress(ConnectionResetError):
        while chunk := connection.recv(4096):
            received += chunk
    return received


def test_only_the_connection_that_asked_for_the_removal_gets_a_response(site: Site) -> None:
    with site.send(OWN_REMOVAL) as removal, site.send(OTHER_REQUEST) as other:
        site.revoke()
        site.respond()
        assert read_until_closed(removal).endswith(b"done")
        assert read_until_closed(other) == b""


def test_connection_serves_no_request_after_the_removal(site: Site) -> None:
    with site.send(OWN_REMOVAL, OTHER_REQUEST) as connection:
        site.revoke()
        site.respond()
        assert b"connection: close" in read_until_closed(connection)
    assert site.application.requests == [OWN_REMOVAL]


@pytest.mark.parametrize(
    ("kind", "requests"),
    [
        pytest.param(Kind.OPERATOR, ["DELETE /v1/operators/bob"], id="another operator"),
        pytest.param(Kind.OPERATOR, ["GET /v1/operators/ada"], id="another method"),
        pytest.param(Kind.OPERATOR, [OTHER_REQUEST, OWN_REMOVAL], id="behind another request"),
        pytest.param(Kind.NODE, [OWN_REMOVAL], id="node with the operator's name"),
    ],
)
def test_similar_requests_do_not_keep_a_revoked_connection_open(site: Site, kind, requests) -> None:
    with site.send(*requests, kind=kind) as connection:
        site.revoke(kind)
        site.respond()
        assert read_until_closed(connection) == b""


def test_connection_is_closed_if_the_response_is_never_sent(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(peer, "LAST_RESPONSE_S", 0.05)
    with site.send(OWN_REMOVAL) as connection:
        site.revoke()
        assert read_until_closed(connection) == b""
