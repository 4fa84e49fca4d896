"""After a restore, `node admit` trusts only the certificate that the waiting node presented."""

import asyncio
import base64
from dataclasses import dataclass
from datetime import timedelta

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.operations.enrolment import RECONNECT_S, Enrolment
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.recovery.admission import NodeCertificate
from strongroom.cluster.pki.csr import OldLeaf, make_csr, new_key, sign_return_request
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api.enrolment import ReturnRequest
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied, Unauthenticated
from strongroom.cluster.protocol.identity import Caller
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.steps import Replace, Write
from tests.unit.backup.lab import BackupLab


@dataclass
class Node:
    """A node's private key and certificate."""

    key: ec.EllipticCurvePrivateKey
    certificate: bytes

    @property
    def leaf(self) -> OldLeaf:
        return OldLeaf.parse(self.certificate)

    def caller(self) -> Caller:
        leaf = self.leaf
        return Caller(leaf.identity, int(leaf.serial, 16), "f", 9e9, leaf.key_digest)

    def call(self, enrolment: Enrolment, serial: str = "", address: str = "192.0.2.1") -> None:
        leaf = self.leaf
        not_after_s = leaf.expired_at.timestamp()
        presented = NodeCertificate(serial or leaf.serial, leaf.key_digest, not_after_s)
        enrolment.note_waiting(leaf.identity.subject, presented, address)


async def create_restored_node(lab: BackupLab) -> Node:
    """Add a node to the cluster, and then make the store forget the node's certificate, as
    restoring a backup does. Return the node's key and certificate.
    """
    cases, store = lab.founded.cases, lab.founded.store
    response = await cases.tokens.create(lab.context(), TokenDraft(role="worker", ttl_s=3600))
    key = new_key()
    token = JoinToken.parse(str(response.body["token"]))
    reply = await cases.enrolment.join_node(token, make_csr(key), "n1", "192.0.2.1")
    chain = reply["certificate_chain"]
    assert isinstance(chain, list)
    stored = store.view.node_by_name("n1")
    assert stored is not None
    shut_out = msgspec.structs.replace(stored.record, serials=(), public_keys=(), join=None)
    await store.commit(Write((Replace(stored, shut_out),)))
    return Node(key, base64.b64decode(str(chain[0])))


def get_node_record(lab: BackupLab) -> NodeRecord:
    stored = lab.founded.store.view.node_by_name("n1")
    assert stored is not None
    return stored.record


@pytest.mark.threat("T-85")
async def test_node_readmitted_after_a_restore_can_authenticate_with_its_existing_certificate(
    lab: BackupLab,
):
    node, enrolment, view = (
        await create_restored_node(lab),
        lab.founded.cases.enrolment,
        lab.founded.store.view,
    )
    with pytest.raises(Unauthenticated):
        principal_of(node.caller(), view)
    with pytest.raises(Conflict, match="has not called"):
        await enrolment.admit_node(lab.context(), "n1")
    node.call(enrolment)
    with pytest.raises(Unauthenticated):
        principal_of(node.caller(), view)
    response = await enrolment.admit_node(lab.context(), "n1")
    assert response.body["address"] == "192.0.2.1"
    assert principal_of(node.caller(), view).role is Role.NODE
    with pytest.raises(Unauthenticated):
        principal_of(node.caller()._replace(serial=7), view)
    with pytest.raises(Conflict, match="admitted already"):
        await enrolment.admit_node(lab.context(), "n1")


@pytest.mark.threat("T-85")
async def test_node_is_not_readmitted_if_two_different_certificates_claim_its_identity(
    lab: BackupLab,
):
    """After a restore, the manager does not know which of a node's certificates is current. If two
    are presented, one may be stolen, so accepting either could give a thief the node's secrets.
    """
    node, enrolment = await create_restored_node(lab), lab.founded.cases.enrolment
    node.call(enrolment)
    node.call(enrolment, "abc", "198.51.100.7")
    with pytest.raises(Conflict, match=r"from 192\.0\.2\.1 and 198\.51\.100\.7"):
        await enrolment.admit_node(lab.context(), "n1")
    assert get_node_record(lab).serials == ()


async def test_node_with_an_expired_certificate_can_reconnect_after_being_readmitted(
    lab: BackupLab,
):
    node, enrolment = await create_restored_node(lab), lab.founded.cases.enrolment
    csr = make_csr(new_key())
    signature = sign_return_request(node.key, csr)
    proof = "192.0.2.1", ReturnRequest(certificate=node.certificate, csr=csr, signature=signature)
    with pytest.raises(PermissionDenied):
        await enrolment.return_node(*proof)
    await enrolment.admit_node(lab.context(), "n1")
    assert (await enrolment.return_node(*proof))["node_id"] == get_node_record(lab).id
    assert len(get_node_record(lab).serials) == 2


async def test_evicted_node_is_not_listed_as_waiting_for_admission(lab: BackupLab) -> None:
    node, cases = await create_restored_node(lab), lab.founded.cases
    await cases.nodes.remove(lab.context(), "n1")
    node.call(cases.enrolment)
    with pytest.raises(PermissionDenied):
        principal_of(node.caller(), lab.founded.store.view)
    assert not cases.enrolment._waiting


async def test_node_whose_certificate_expired_too_long_ago_is_not_admitted(lab: BackupLab) -> None:
    node, enrolment = await create_restored_node(lab), lab.founded.cases.enrolment
    lab.founded.clock.advance(timedelta(days=8).total_seconds())
    (cluster,) = lab.founded.store.view.cluster.values()
    alive = msgspec.structs.replace(cluster.record, alive_at=lab.founded.clock.now_s())
    await lab.founded.store.commit(Write((Replace(cluster, alive),)))
    node.call(enrolment)
    with pytest.raises(Conflict, match="expired too long ago; run `strongroom node trust n1"):
        await enrolment.admit_node(lab.context(), "n1")
    assert get_node_record(lab).waits
    # In an older backup, it expired while no manager could renew it.
    (stored,) = lab.founded.store.view.cluster.values()
    await lab.founded.store.commit(Write((Replace(stored, cluster.record),)))
    await enrolment.admit_node(lab.context(), "n1")


async def test_readmitting_a_node_waits_one_reconnect_interval_to_detect_cloned_nodes(
    lab: BackupLab,
):
    node, enrolment = await create_restored_node(lab), lab.founded.cases.enrolment
    waiting = asyncio.create_task(enrolment.wait_for_call(lab.context().principal, "n1", 60.0))
    await asyncio.sleep(0)
    node.call(enrolment)
    done, _ = await asyncio.wait([waiting], timeout=0.25)
    assert not done
    lab.founded.clock.advance(RECONNECT_S)
    await asyncio.wait_for(waiting, 30)
