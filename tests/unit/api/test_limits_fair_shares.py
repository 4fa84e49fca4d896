"""One identity with many certificates against everybody else, over real connections."""

import contextlib
import json
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
import structlog

from strongroom.cluster.api.limits import Limits, Rate, RateLimiter
from strongroom.cluster.api.peer import ConnectionRegistry
from strongroom.cluster.api.refused import LimitedLog
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority, Credential
from tests.harness.components.serving import Receive, Scope, Send, Serving, serving
from tests.harness.security.attacker import tls_connection

PLENTY = Rate(per_s=1e6, burst=1e6)
UNSENT = b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\n"
SLOW = b"GET /slow HTTP/1.1\r\nhost: x\r\n\r\n"


async def answer(scope: Scope, receive: Receive, send: Send) -> None:
    """Answer; `/slow` only once its caller has gone."""
    while scope["path"] == "/slow" and (await receive())["type"] != "http.disconnect":
        pass
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": json.dumps(["done"]).encode()})


@dataclass
class Edge:
    """A listener with small limits: 8 requests and 16 connections, a quarter kept from nodes."""

    authority: ClusterAuthority
    running: Serving
    opened: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    def context(self, who: Credential) -> ssl.SSLContext:
        return tls.client_context(self.authority.control_der, who.chain_pem, who.key_pem)

    def flood(self, kind: Kind, name: str, sent: bytes, count: int = 16) -> None:
        """Begin requests by a few certificates of one identity, and leave them open."""
        contexts = [self.context(self.authority.issue(kind, name)) for _ in range(4)]
        for number in range(count):
            with contextlib.suppress(OSError):
                one = tls_connection(self.running.endpoint, contexts[number % 4])
                self.opened.enter_context(one).sendall(sent)

    def answers(self, kind: Kind, name: str) -> bool:
        """Return whether somebody who comes now is answered."""
        context = self.context(self.authority.issue(kind, name))
        with contextlib.suppress(Exception):
            sent = request([self.running.endpoint], "POST", "/", body=b"abc", context=context)
            return sent.status == 200
        return False


@pytest.fixture(scope="module")
def authority() -> ClusterAuthority:
    return ClusterAuthority()


@pytest.fixture
def edge(authority: ClusterAuthority) -> Iterator[Edge]:
    manager = authority.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, authority.control_der)
    clock = Clock()
    log = LimitedLog(clock, "api")
    limits = Limits(
        answer, RateLimiter(PLENTY, clock), RateLimiter(PLENTY, clock), 8, lambda _path: 100, log,
        reserved=2,
    )  # fmt: skip
    places = FairSlots(16, reserved=4, each=10)
    registry = ConnectionRegistry(TRUST_DOMAIN, clock, places=places, limited=log)
    with serving(limits, context, registry=registry) as running:
        edge = Edge(authority, running)
        with edge.opened:
            yield edge


@pytest.mark.threat("T-72")
@pytest.mark.parametrize("sent", [UNSENT, SLOW], ids=["unsent bodies", "slow answers"])
def test_a_node_with_many_certificates_keeps_nobody_out(edge: Edge, sent: bytes) -> None:
    edge.flood(Kind.NODE, "thief", sent)
    assert edge.answers(Kind.NODE, "other")
    assert edge.answers(Kind.OPERATOR, "admin")


@pytest.mark.threat("T-72")
@pytest.mark.parametrize("sent", [UNSENT, SLOW, b""], ids=["bodies", "answers", "connections"])
def test_many_nodes_and_an_operator_leave_room_for_the_next_operator(
    edge: Edge, sent: bytes
) -> None:
    with structlog.testing.capture_logs() as events:
        for number in range(12):
            edge.flood(Kind.NODE, f"n{number}", sent, 4)
        edge.flood(Kind.OPERATOR, "eve", sent)
        assert edge.answers(Kind.OPERATOR, "admin")
    told = [one["caller"] for one in events if one["event"] == "request.limited"]
    assert f"spiffe://{TRUST_DOMAIN}/operator/eve" in told
    assert len(told) == len(set(told)), "one line for an identity"


@pytest.mark.control("T-72", without="cluster/control/fair_slots.py::FairSlots")
def test_many_nodes_keep_operators_out_without_shares(
    edge: Edge, monkeypatch: pytest.MonkeyPatch
) -> None:
    """First come, first served: as many places in all."""

    def take(places: FairSlots, who: str, *, preferred: bool = False) -> bool:
        if places._together == places.total:
            return False
        places._taken[who] = places.of(who) + 1
        places._together += 1
        places._plain += not preferred
        return True

    def flood() -> None:
        for number in range(12):
            edge.flood(Kind.NODE, f"n{number}", b"", 4)

    flood()
    assert edge.answers(Kind.OPERATOR, "admin")
    edge.opened.close()
    edge.running.wait_until(lambda: edge.running.registry.total() == 0)
    monkeypatch.setattr(FairSlots, "take", take)
    flood()
    assert not edge.answers(Kind.OPERATOR, "admin")
