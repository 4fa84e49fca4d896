"""A new control authority replaces the old one while managers, nodes and operators keep contact."""

import base64
import ssl
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import msgspec
import pytest
from cryptography import x509

from strongroom.cluster.control.duties.authorities import AuthorityDuty
from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.enrolment import Enrolment
from strongroom.cluster.control.operations.managers import ManagerAddresses
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.rules import authorities as rules
from strongroom.cluster.control.rules.admission import NodeCertificate
from strongroom.cluster.control.rules.authorities import (
    CONTROL,
    authorities_of,
    find_rotation,
    members_to_renew,
    must_renew,
)
from strongroom.cluster.pki.ca import Authority, issue_leaf
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.pki.tls import client_context, server_context, try_handshake
from strongroom.cluster.protocol.api.operators import SigningRequest
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import ManagerId, NodeId
from strongroom.cluster.store.records.members import NodeState, TokenRole
from strongroom.cluster.store.steps import Remove
from tests.unit.control.lab import ADMIN, MANAGER, TRUST_DOMAIN, ControlLab

SETTLE_S = 60.0


class Held(NamedTuple):
    """What a member has: a certificate, its key, and whom it trusts."""

    chain: tuple[bytes, ...]
    key: bytes
    control: tuple[bytes, ...]


def pem(chain: Iterable[bytes]) -> bytes:
    return "".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode()


class Rotation:
    """A manager, a node and an operator whose authority is replaced."""

    def __init__(self, lab: ControlLab) -> None:
        self.lab = lab
        self.authorities = Authorities(lab.requests, lab.entropy)
        self.manager_id = SpiffeId(TRUST_DOMAIN, Kind.MANAGER, MANAGER)
        self.own = Principal(self.manager_id, str(self.manager_id), Role.MANAGER)
        self.duty = AuthorityDuty(lab.holder())
        self.node = NodeId("")
        self.held: dict[str, Held] = {}

    async def initialise(self) -> None:
        """Give each a certificate."""
        self.node = await self.lab.join("n1")
        for renew in (self.renew_manager, self.renew_node, self.renew_operator):
            await renew()

    async def renew_manager(self) -> None:
        key = new_key()
        issued = await self.lab.managers.renew(self.own, ManagerId(MANAGER), make_csr(key))
        control = trust_bundle(self.lab.view).control
        self.held["manager"] = Held(issued.chain, key_to_pem(key), control)

    async def renew_node(self, *, arrives: bool = True) -> None:
        key = new_key()
        received = await self.lab.enrolment.renew_node(self.node, make_csr(key))
        if arrives:
            self.held["node"] = Held(received.chain, key_to_pem(key), received.control)
            await self.open_session()

    async def open_session(self) -> None:
        """Record the session that the node opens with its newest certificate."""
        stored = self.lab.view.nodes.get(self.node)
        assert stored is not None
        await self.lab.state(self.node, NodeState.READY, serial=stored.record.serials[0])

    async def renew_operator(self) -> None:
        key = new_key()
        reply: Mapping[str, Any] = await self.lab.operators.renew(
            ADMIN, SigningRequest(csr=make_csr(key))
        )
        chain, control = (
            tuple(map(base64.b64decode, ders))
            for ders in (reply["certificate_chain"], reply["bundle"]["control"])
        )
        self.held["operator"] = Held(chain, key_to_pem(key), control)

    def meet(self, client: Held, server: Held | None = None) -> SpiffeId:
        """Connect a client to the manager, both as they are now; return whom it meets."""
        server = server or self.held["manager"]
        listening = server_context(pem(server.chain), server.key, server.control)
        calling = client_context(client.control, pem(client.chain), client.key)
        return try_handshake(listening, calling, TRUST_DOMAIN)

    def check_contact(self) -> None:
        """Check that node and operator reach the manager."""
        self.meet(self.held["node"])
        self.meet(self.held["operator"])

    def forged(self, kind: Kind) -> Held:
        """Return what somebody makes who has copied the authority that signs now."""
        (old, *_) = authorities_of(self.lab.view, CONTROL)
        authority = Authority.from_der(old.record.certificate, old.record.private_key)
        key = new_key()
        leaf = issue_leaf(
            authority, key.public_key(), SpiffeId(TRUST_DOMAIN, kind, "thief"),
            timedelta(days=365), self.lab.clock, self.lab.entropy,
        )  # fmt: skip
        chain = Authority(leaf, key).to_der()[0], old.record.certificate
        return Held(chain, key_to_pem(key), trust_bundle(self.lab.view).control)

    def step(self) -> str:
        found = find_rotation(self.lab.view, CONTROL)
        return "" if found is None else found.record.step.value

    def waits_for(self) -> Iterable[str]:
        """Return the kinds of members that the step waits for."""
        alive = {MANAGER}
        found = members_to_renew(self.lab.view, self.lab.clock.now_s(), alive)
        return [member.kind.value for member in found]

    async def finish(self) -> None:
        """Carry the rotation to its end."""
        while self.step():
            for renew in (self.renew_manager, self.renew_operator, self.renew_node):
                await renew()
                self.check_contact()
            assert self.waits_for() == []
            await self.duty.round()
            self.lab.clock.advance(SETTLE_S)
            assert await self.duty.round() == 0.0
            self.check_contact()


@pytest.fixture
async def rotation(lab: ControlLab) -> Rotation:
    lab.clock.jump(datetime.now(UTC))  # TLS compares the certificates with it
    made = Rotation(lab)
    await made.initialise()
    return made


@pytest.mark.threat("T-94")
async def test_all_keep_contact_and_the_thief_of_the_old_authority_has_none(
    rotation: Rotation,
) -> None:
    node, manager = rotation.forged(Kind.NODE), rotation.forged(Kind.MANAGER)
    rotation.meet(node)
    rotation.meet(rotation.held["node"], manager)
    answer = await rotation.authorities.rotate(rotation.lab.context(), CONTROL)
    await rotation.finish()
    (only,) = authorities_of(rotation.lab.view, CONTROL)
    assert only.record.id == answer.body["id"]
    with pytest.raises(InvalidRequest, match="test handshake"):
        rotation.meet(node)
    for client in ("node", "operator"):
        with pytest.raises(InvalidRequest, match="test handshake"):
            rotation.meet(rotation.held[client], manager)


@pytest.mark.control("T-94", without="cluster/control/rules/authorities.py::next_steps")
async def test_impostor_is_believed_if_the_old_authority_is_not_removed(
    rotation: Rotation, monkeypatch: pytest.MonkeyPatch
) -> None:
    impostor = rotation.forged(Kind.MANAGER)
    await rotation.authorities.rotate(rotation.lab.context(), CONTROL)
    await rotation.finish()
    with pytest.raises(InvalidRequest, match="test handshake"):
        rotation.meet(rotation.held["node"], impostor)
    impostor = rotation.forged(Kind.MANAGER)
    await rotation.authorities.rotate(rotation.lab.context(), CONTROL)
    monkeypatch.setattr(
        "strongroom.cluster.control.duties.authorities.next_steps",
        lambda view, new, now_s: [
            step for step in rules.next_steps(view, new, now_s) if not isinstance(step, Remove)
        ],
    )
    await rotation.finish()
    impostor = impostor._replace(control=trust_bundle(rotation.lab.view).control)
    assert rotation.meet(rotation.held["node"], impostor).kind is Kind.MANAGER


async def test_a_manager_whose_join_outlasts_the_rotation_repeats_it_and_is_accepted(
    rotation: Rotation,
) -> None:
    lab, key = rotation.lab, new_key()
    token, request = await lab.token(TokenRole.MANAGER), make_csr(key)
    addresses = ManagerAddresses("127.0.0.2:7443", "127.0.0.2:7444", "127.0.0.2:7445")

    async def join(sealed: bytes):
        return await lab.managers.join(token, request, b"", "m2", addresses, lambda _: sealed, "")

    first = await join(b"the keys")
    await rotation.authorities.rotate(lab.context(), CONTROL)
    await rotation.finish()
    second = await join(b"sealed again")
    chain = tuple(map(base64.b64decode, second["certificate_chain"]))
    rotation.meet(Held(chain, key_to_pem(key), trust_bundle(lab.view).control))
    serial = format(x509.load_der_x509_certificate(chain[0]).serial_number, "x")
    assert lab.principal(Kind.MANAGER, first["manager_id"], serial).role is Role.JOINING_MANAGER
    assert second["sealed"] == first["sealed"]
    assert await join(b"sealed again") == second


async def test_a_step_waits_for_each_until_it_has_the_new_bundle(rotation: Rotation) -> None:
    """A node counts once it has opened a session with its new certificate."""
    lab = rotation.lab
    await rotation.authorities.rotate(lab.context(), CONTROL)
    assert rotation.waits_for() == ["manager", "node", "operator"]
    assert ADMIN.identity is not None
    assert must_renew(lab.view, ADMIN.identity)
    await rotation.renew_operator()
    assert not must_renew(lab.view, ADMIN.identity)
    await rotation.renew_manager()
    await rotation.renew_node(arrives=False)
    lab.clock.advance(timedelta(days=3))
    assert rotation.waits_for() == ["node"]
    await rotation.duty.round()
    assert rotation.step() == "trust"
    rows = [row for row in (await rotation.authorities.list(ADMIN))["authorities"] if row["step"]]
    assert [row["waiting"] for row in rows] == [[{"kind": "node", "name": "n1"}]]
    await rotation.open_session()
    assert rotation.waits_for() == []


async def test_who_was_removed_is_not_waited_for(rotation: Rotation) -> None:
    lab = rotation.lab
    await rotation.authorities.rotate(lab.context(), CONTROL)
    await rotation.renew_manager()
    await lab.nodes.remove(lab.context(), "n1")
    await lab.operators.remove(lab.context(), "ada")
    assert rotation.waits_for() == []


async def test_each_step_waits_for_a_node_that_awaits_admission(rotation: Rotation) -> None:
    """Its record says that it has renewed, and expired long ago: the backup may be that old."""
    lab = rotation.lab
    await rotation.authorities.rotate(lab.context(), CONTROL)
    while step := rotation.step():
        lab.clock.jump(datetime.now(UTC))
        for renew in (rotation.renew_manager, rotation.renew_operator, rotation.renew_node):
            await renew()
        node = lab.view.nodes.get(rotation.node).record
        await lab.write(msgspec.structs.replace(node, serials=(), public_keys=(), not_after=1.0))
        for _ in range(2):
            await rotation.duty.round()
            lab.clock.advance(SETTLE_S)
        assert (rotation.step(), rotation.waits_for()) == (step, ["node"])
        presented = NodeCertificate(node.serials[0], node.public_keys[0], node.not_after)
        restored = Enrolment(lab.requests, lab.entropy, lab.issuer)
        restored.note_waiting(node.id, presented, "192.0.2.1")
        await restored.admit_node(lab.context(), "n1")
        assert rotation.waits_for() == ["node"], "nobody knows what it trusts"
        await rotation.renew_node()
        await rotation.duty.round()
        lab.clock.advance(SETTLE_S)
        assert await rotation.duty.round() == 0.0
        rotation.check_contact()
