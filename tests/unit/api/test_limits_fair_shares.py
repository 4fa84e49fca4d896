"""An identity with many certificates cannot exhaust a real listener's requests or connections."""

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
from tests.harness.components.serving import Receive, RunningListener, Scope, Send, run_listener
from tests.harness.security.attacker import connect_tls

PLENTY = Rate(per_s=1e6, burst=1e6)
UNSENT = b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\n"
SLOW = b"GET /slow HTTP/1.1\r\nhost: x\r\n\r\n"


async def respond(scope: Scope, receive: Receive, send: Send) -> None:
    """Respond with 200. For the path `/slow`, first wait until the client disconnects."""
    while scope["path"] == "/slow" and (await receive())["type"] != "http.disconnect":
        pass
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": json.dumps(["done"]).encode()})


@dataclass
class LimitedListener:
    """A listener that allows 8 concurrent requests and 16 connections, and reserves a quarter of
    each for operators.
    """

    authority: ClusterAuthority
    running: RunningListener
    opened: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    def build_context(self, who: Credential) -> ssl.SSLContext:
        return tls.client_context(self.authority.control_der, who.chain_pem, who.key_pem)

    def flood(self, kind: Kind, name: str, sent: bytes, count: int = 16) -> None:
        """Flood the server as the node or operator `name`: open `count` connections, send the bytes
        `sent` on each, and leave them open. The connections alternate between four certificates
        that all identify this same client.
        """
        contexts = [self.build_context(self.authority.issue(kind, name)) for _ in range(4)]
        for number in range(count):
            with contextlib.suppress(OSError):
                connection = connect_tls(self.running.endpoint, contexts[number % 4])
                self.opened.enter_context(connection).sendall(sent)

    def serves(self, kind: Kind, name: str) -> bool:
        """Return whether the server responds with 200 to a request on a new connection from the
        node or operator `name`.
        """
        context = self.build_context(self.authority.issue(kind, name))
        with contextlib.suppress(Exception):
            sent = request([self.running.endpoint], "POST", "/", body=b"abc", context=context)
            return sent.status == 200
        return False


@pytest.fixture(scope="module")
def authority() -> ClusterAuthority:
    return ClusterAuthority()


@pytest.fixture
def listener(authority: ClusterAuthority) -> Iterator[LimitedListener]:
    manager = authority.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, authority.control_der)
    clock = Clock()
    log = LimitedLog(clock, "api")
    limits = Limits(
        respond, RateLimiter(PLENTY, clock), RateLimiter(PLENTY, clock), 8, lambda _path: 100, log,
        reserved=2,
    )  # fmt: skip
    places = FairSlots(16, reserved=4, each=10)
    registry = ConnectionRegistry(TRUST_DOMAIN, clock, places=places, limited=log)
    with run_listener(limits, context, registry=registry) as running:
        listener = LimitedListener(authority, running)
        with listener.opened:
            yield listener


@pytest.mark.threat("T-72")
@pytest.mark.parametrize("sent", [UNSENT, SLOW], ids=["unsent bodies", "slow answers"])
def test_node_flooding_with_many_certificates_blocks_no_other_caller(
    listener: LimitedListener, sent: bytes
) -> None:
    listener.flood(Kind.NODE, "thief", sent)
    assert listener.serves(Kind.NODE, "other")
    assert listener.serves(Kind.OPERATOR, "admin")


@pytest.mark.threat("T-72")
@pytest.mark.parametrize("sent", [UNSENT, SLOW, b""], ids=["bodies", "answers", "connections"])
def test_flood_by_nodes_and_an_operator_does_not_block_another_operator(
    listener: LimitedListener, sent: bytes
) -> None:
    with structlog.testing.capture_logs() as events:
        for number in range(12):
            listener.flood(Kind.NODE, f"n{number}", sent, 4)
        listener.flood(Kind.OPERATOR, "eve", sent)
        assert listener.serves(Kind.OPERATOR, "admin")
    callers = [event["caller"] for event in events if event["event"] == "request.limited"]
    assert f"spiffe://{TRUST_DOMAIN}/operator/eve" in callers
    assert len(callers) == len(set(callers)), "one line for an identity"


@pytest.mark.control("T-72", without="cluster/control/fair_slots.py::FairSlots")
def test_connection_flood_from_nodes_blocks_operators_if_per_caller_limits_are_disabled(
    listener: LimitedListener, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This control test shows why the API needs a connection limit for each caller. With only a
    limit on the total, nodes can take every connection and lock an admin out.
    """

    def take(places: FairSlots, who: str, *, preferred: bool = False) -> bool:
        if places._together == places.total:
            return False
        places._taken[who] = places.of(who) + 1
        places._together += 1
        places._plain += not preferred
        return True

    def flood() -> None:
        for number in range(12):
            listener.flood(Kind.NODE, f"n{number}", b"", 4)

    flood()
    assert listener.serves(Kind.OPERATOR, "admin")
    listener.opened.close()
    listener.running.wait_until(lambda: listener.running.registry.total() == 0)
    monkeypatch.setattr(FairSlots, "take", take)
    flood()
    assert not listener.serves(Kind.OPERATOR, "admin")
