"""Managers, nodes and operators stay connected while the CA that signs their certificates is
replaced.
"""

import base64
from datetime import UTC, datetime, timedelta

import msgspec
import pytest
from cryptography import x509

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.operations.enrolment import Enrolment
from strongroom.cluster.control.operations.managers import ManagerAddresses
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.identity import authorities
from strongroom.cluster.control.rules.identity import authorities as rules
from strongroom.cluster.control.rules.identity.authorities import CONTROL, must_renew
from strongroom.cluster.control.rules.recovery.admission import NodeCertificate
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.store.records.members import TokenRole
from strongroom.cluster.store.steps import Remove
from tests.unit.control.duties.authority_rotation import STEP_PAUSE_S, Credentials, Rotation
from tests.unit.control.lab import ADMIN, ControlLab


@pytest.fixture
async def rotation(lab: ControlLab) -> Rotation:
    lab.clock.jump(datetime.now(UTC))  # TLS compares the certificates with it
    made = Rotation(lab)
    await made.initialise()
    return made


@pytest.mark.threat("T-94")
async def test_ca_rotation_keeps_members_connected_and_locks_out_the_old_key(rotation: Rotation):
    node, manager = rotation.forge_credentials(Kind.NODE), rotation.forge_credentials(Kind.MANAGER)
    rotation.shake_hands(node)
    rotation.shake_hands(rotation.held["node"], manager)
    response = await rotation.authorities.rotate(rotation.lab.context(), CONTROL)
    await rotation.finish()
    (only,) = authorities.list_for_role(rotation.lab.view, CONTROL)
    assert only.record.id == response.body["id"]
    with pytest.raises(InvalidRequest, match="test handshake"):
        rotation.shake_hands(node)
    for client in ("node", "operator"):
        with pytest.raises(InvalidRequest, match="test handshake"):
            rotation.shake_hands(rotation.held[client], manager)


@pytest.mark.control("T-94", without="cluster/control/rules/identity/authorities.py::next_steps")
async def test_certificate_forged_with_the_old_ca_key_is_trusted_unless_that_ca_is_removed(
    rotation: Rotation, monkeypatch: pytest.MonkeyPatch
) -> None:
    impostor = rotation.forge_credentials(Kind.MANAGER)
    await rotation.authorities.rotate(rotation.lab.context(), CONTROL)
    await rotation.finish()
    with pytest.raises(InvalidRequest, match="test handshake"):
        rotation.shake_hands(rotation.held["node"], impostor)
    impostor = rotation.forge_credentials(Kind.MANAGER)
    await rotation.authorities.rotate(rotation.lab.context(), CONTROL)
    next_steps = rules.next_steps
    monkeypatch.setattr(
        rules,
        "next_steps",
        lambda view, new, now_s: [
            step for step in next_steps(view, new, now_s) if not isinstance(step, Remove)
        ],
    )
    await rotation.finish()
    impostor = impostor._replace(control=trust_bundle(rotation.lab.view).control)
    assert rotation.shake_hands(rotation.held["node"], impostor).kind is Kind.MANAGER


async def test_manager_can_retry_its_join_request_after_a_ca_rotation(rotation: Rotation):
    lab, key = rotation.lab, new_key()
    token, request = await lab.create_token(TokenRole.MANAGER), make_csr(key)
    addresses = ManagerAddresses("127.0.0.2:7443", "127.0.0.2:7444", "127.0.0.2:7445")

    async def join(sealed: bytes):
        return await lab.managers.join(token, request, b"", "m2", addresses, lambda _: sealed, "")

    first = await join(b"the keys")
    await rotation.authorities.rotate(lab.context(), CONTROL)
    await rotation.finish()
    second = await join(b"sealed again")
    chain = tuple(map(base64.b64decode, second["certificate_chain"]))
    rotation.shake_hands(Credentials(chain, key_to_pem(key), trust_bundle(lab.view).control))
    serial = format(x509.load_der_x509_certificate(chain[0]).serial_number, "x")
    assert lab.principal(Kind.MANAGER, first["manager_id"], serial).role is Role.JOINING_MANAGER
    assert second["sealed"] == first["sealed"]
    assert await join(b"sealed again") == second


async def test_ca_rotation_waits_until_every_member_has_the_new_trust_bundle(rotation: Rotation):
    """A member that lacks the new CA certificate would reject peers signed by the new CA. Sending
    it to a node is not enough, as the response may be lost. So the rotation waits until the node
    connects with the renewed certificate from that same response.
    """
    lab = rotation.lab
    await rotation.authorities.rotate(lab.context(), CONTROL)
    assert rotation.list_awaited_kinds() == ["manager", "node", "operator"]
    assert ADMIN.identity is not None
    assert must_renew(lab.view, ADMIN.identity)
    await rotation.renew_operator()
    assert not must_renew(lab.view, ADMIN.identity)
    await rotation.renew_manager()
    await rotation.renew_node(arrives=False)
    lab.clock.advance(timedelta(days=3))
    assert rotation.list_awaited_kinds() == ["node"]
    await rotation.duty.round()
    assert rotation.step() == "trust"
    rows = [row for row in (await rotation.authorities.list(ADMIN))["authorities"] if row["step"]]
    assert [row["waiting"] for row in rows] == [[{"kind": "node", "name": "n1"}]]
    await rotation.open_session()
    assert rotation.list_awaited_kinds() == []


async def test_ca_rotation_does_not_skip_a_node_that_was_just_issued_an_expired_certificate(
    rotation,
):
    lab, now = rotation.lab, rotation.lab.clock.now()
    await rotation.open_session()
    await rotation.authorities.rotate(lab.context(), CONTROL)
    lab.clock.jump(now - timedelta(days=14))
    await rotation.renew_node(arrives=False)
    lab.clock.jump(now)
    assert "node" in rotation.list_awaited_kinds()


async def test_ca_rotation_does_not_wait_for_removed_members(rotation: Rotation) -> None:
    lab = rotation.lab
    await rotation.authorities.rotate(lab.context(), CONTROL)
    await rotation.renew_manager()
    await lab.nodes.remove(lab.context(), "n1")
    await lab.operators.remove(lab.context(LOCAL_ROOT), "ada")
    assert rotation.list_awaited_kinds() == []


async def test_ca_rotation_waits_for_nodes_to_be_readmitted_after_a_backup_restore(
    rotation: Rotation,
):
    """A CA rotation does not wait for offline nodes whose certificates expired long ago. But a
    store restored from an old backup may wrongly show a working node's certificate as expired. If
    the rotation skipped that node, the node would not learn to trust the new CA.
    """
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
            lab.clock.advance(STEP_PAUSE_S)
        assert rotation.step() == step
        assert rotation.list_awaited_kinds() == ["node"]
        presented = NodeCertificate(node.serials[0], node.public_keys[0], node.not_after)
        restored = Enrolment(lab.requests, lab.entropy, lab.issuer)
        restored.note_waiting(node.id, presented, "192.0.2.1")
        await restored.admit_node(lab.context(), "n1")
        assert rotation.list_awaited_kinds() == ["node"], "nobody knows what it trusts"
        await rotation.renew_node()
        await rotation.duty.round()
        lab.clock.advance(STEP_PAUSE_S)
        assert await rotation.duty.round() == 0.0
        rotation.assert_clients_connect()
