"""After a backup is restored, an admin must approve ("admit") each node and its certificate."""

import asyncio
from base64 import b64decode
from datetime import timedelta

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.operations import enrolment
from strongroom.cluster.pki import csr
from strongroom.cluster.protocol.api.enrolment import ReturnRequest
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import CLUSTER_ID, FormerAuthorities
from strongroom.cluster.store.steps import Remove, Write
from tests.unit.control.lab import ADMIN, AUDITOR


class Node:
    """A simulated node named `n1`, for tests of readmission after a restore. It keeps its latest
    key and certificate, as an agent would.
    """

    def __init__(self, lab, key, reply):
        self.lab, self.key, self.id = lab, key, reply["node_id"]
        self.leaf = b64decode(reply["certificate_chain"][0])

    @property
    def record(self):
        return self.lab.view.nodes[self.id].record

    async def renew(self):
        self.key = csr.new_key()
        self.leaf = (await self.lab.enrolment.renew_node(self.id, csr.make_csr(self.key))).chain[0]

    async def restore(self, **fields):
        await self.lab.write(replace(self.record, serials=(), public_keys=(), **fields))

    async def request_return(self, address="192.0.2.1", next_key=None):
        request = csr.make_csr(next_key or csr.new_key())
        signature = csr.sign_return_request(self.key, request)
        body = ReturnRequest(certificate=self.leaf, csr=request, signature=signature)
        await self.lab.enrolment.return_node(address, body)

    async def assert_return_is_refused(self, address="192.0.2.1"):
        with pytest.raises(PermissionDenied, match="node admit n1"):
            await self.request_return(address)

    async def admit(self):
        return (await self.lab.enrolment.admit_node(self.lab.context(), "n1")).body

    async def is_waited_for(self):
        waiting = asyncio.create_task(self.lab.enrolment.wait_for_call(ADMIN, "n1", 60))
        await asyncio.sleep(0)
        return waiting.cancel() or bool(waiting.result())


@pytest.fixture
async def node(lab):
    key = csr.new_key()
    reply = await lab.enrolment.join_node(
        await lab.create_token(), csr.make_csr(key), "n1", "192.0.2.1"
    )
    return Node(lab, key, reply)


async def test_after_a_restore_a_node_can_be_readmitted_only_once_it_has_contacted_a_manager(node):
    await node.request_return()  # before the restore, so it does not count
    await node.restore()
    with pytest.raises(Conflict, match="has not called"):
        await node.admit()
    await node.assert_return_is_refused()
    assert (await node.admit())["address"] == "192.0.2.1"
    await node.request_return()
    with pytest.raises(Conflict, match="admitted already"):
        await node.admit()


async def test_node_is_not_readmitted_after_restore_if_several_certificates_claim_its_identity(
    node,
):
    credentials = []
    for _ in range(3):
        await node.renew()
        credentials.append((node.key, node.leaf))
    await node.restore()
    for number, credential in enumerate(credentials):
        node.key, node.leaf = credential
        await node.assert_return_is_refused(f"192.0.2.{number}")
    with pytest.raises(Conflict, match=r"from 192\.0\.2\.0 and 192\.0\.2\.1,"):
        await node.admit()


async def test_node_is_not_readmitted_after_restore_if_its_certificate_expired_too_long_ago(
    lab, node
):
    await node.restore()
    await node.assert_return_is_refused()
    lab.clock.advance(timedelta(days=60))
    with pytest.raises(Conflict, match="expired"):
        await node.admit()


async def test_node_is_not_readmitted_after_restore_with_a_certificate_of_a_replaced_ca(lab, node):
    await node.restore(not_after=0.0)
    await node.assert_return_is_refused()
    former = FormerAuthorities(
        replaced_at=0.0, as_of=0.0, incarnation_counter=1, incarnation_unique="old", last_links={},
        checkpoint_number=0, checkpoint_digest=b"", control=(), root_key_ids=(),
        index_key=SecretBytes(b""),
    )  # fmt: skip
    await lab.write(replace(lab.view.cluster[CLUSTER_ID].record, former_authorities=(former,)))
    assert not await node.is_waited_for()
    with pytest.raises(Conflict, match="authorities were replaced"):
        await node.admit()


async def test_node_approval_after_a_restore_is_delayed_so_that_an_impostor_can_be_detected(
    lab, node
):
    assert not await node.is_waited_for()
    await node.restore()
    assert await node.is_waited_for()
    await node.assert_return_is_refused()
    assert await node.is_waited_for()
    lab.clock.advance(enrolment.RECONNECT_S)
    assert not await node.is_waited_for()
    with pytest.raises(PermissionDenied):
        await lab.enrolment.wait_for_call(AUDITOR, "n1", 0)


async def test_node_needs_admin_approval_if_its_certificate_renewal_is_missing_from_the_store(
    lab, node
):
    before = node.record
    lab.clock.advance(3_600)
    await node.renew()
    await lab.write(before)
    with pytest.raises(PermissionDenied, match="changes that the store lacks"):
        await node.request_return()
    assert node.record.waits


async def test_node_that_is_missing_from_the_store_cannot_rejoin(lab, node):
    await lab.store.commit(Write((Remove(lab.view.nodes[node.id]),)))
    with pytest.raises(PermissionDenied):
        await node.request_return()


async def test_node_can_repeat_a_request_to_rejoin_with_the_same_certificate(node):
    await node.request_return()
    lost = node.record.serials[0]
    await node.request_return()
    assert lost not in node.record.serials
    await node.request_return()


async def test_number_of_valid_certificates_per_node_is_limited_despite_repeated_renewals(
    node,
):
    for _ in range(8):
        await node.request_return(next_key=node.key)
    assert len(node.record.serials) == enrolment.MAX_REPEATED_CERTIFICATES + 2
