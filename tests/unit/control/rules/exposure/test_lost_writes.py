"""Tests when a node's files or certificate prove that the store has lost writes."""

import msgspec
import pytest

from strongroom.cluster.control.duties.sweep import unneeded_receipts
from strongroom.cluster.control.rules.delivery.receipts import RECEIPT_RETENTION_S
from strongroom.cluster.control.rules.exposure.lost_writes import (
    find_in_certificate,
    find_in_holdings,
)
from strongroom.cluster.control.rules.recovery.admission import NodeCertificate
from strongroom.cluster.control.rules.secrets.versions import MAX_DESTROYED_VERSIONS
from strongroom.cluster.protocol.wire import RevisionPair, VersionKey
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.members import LostVersion, NodeState
from strongroom.cluster.store.steps import Write
from tests.unit.control.restored_lab import admit, begin_incarnation
from tests.unit.dispatcher.lab import DispatchLab

UNKNOWN = VersionKey("c" * 26, 1)


def get_latest_revision(lab):
    return RevisionPair(*lab.store.incarnation, lab.view.revision)


class Node:
    """A simulated node that has version 1 of the secret `db`. Tests use it to check whether a
    node's files or certificate reveal that the store has lost writes.
    """

    async def start(self, lab):
        self.lab = lab
        self.id = await lab.deploy_service("db")
        await lab.report_mounted("red", self.id, {"db": 1})
        self.seen, self.key = get_latest_revision(lab), lab.key_of("db")
        return self

    @property
    def record(self):
        return self.lab.view.nodes[self.id].record

    def find_loss_by_files(self, *held):
        loss = find_in_holdings(self.seen, held, self.lab.view, self.record, self.lab.clock.now_s())
        return loss and loss.evidence

    def find_loss_by_certificate(self, issued_at_s):
        ttl_s = self.lab.store.cluster.node_ttl_s
        certificate = NodeCertificate("f", "key", issued_at_s + ttl_s)
        loss = find_in_certificate(certificate, self.lab.view, self.record, self.lab.clock.now_s())
        return loss and loss.evidence

    async def sweep(self):
        if steps := tuple(unneeded_receipts(self.lab.view, self.lab.clock.now_s())):
            await self.lab.store.commit(Write(steps))

    async def remove_its_secret(self):
        await self.lab.remove_service("red")
        await self.lab.secrets.remove(self.lab.context(), "db")
        await self.sweep()

    async def record_heartbeat(self):
        cluster = self.lab.view.cluster[CLUSTER_ID].record
        await self.lab.write(msgspec.structs.replace(cluster, alive_at=self.lab.clock.now_s()))


@pytest.fixture
async def node(stores):
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    return await Node().start(lab)


async def test_store_data_loss_is_detected_if_a_node_has_a_secret_with_no_record_of_delivery(node):
    node.lab.clock.advance(2 * RECEIPT_RETENTION_S)
    await node.record_heartbeat()
    await node.lab.set_node_state(node.id, NodeState.READY)
    assert node.find_loss_by_files(node.key) is None
    assert node.find_loss_by_files(node.key, UNKNOWN) == "version"
    assert node.find_loss_by_files(VersionKey(node.key.secret_id, 2)) == "version"


@pytest.mark.parametrize("was_off", [False, True])
async def test_expired_delivery_record_of_an_offline_node_is_not_mistaken_for_data_loss(
    node, was_off
):
    await node.record_heartbeat()
    await node.remove_its_secret()
    assert node.find_loss_by_files(node.key) is None
    if not was_off:
        await node.lab.set_node_state(node.id, NodeState.DOWN)
    node.lab.clock.advance(RECEIPT_RETENTION_S)
    await (node.lab.set_node_state(node.id, NodeState.DOWN) if was_off else node.record_heartbeat())
    await node.sweep()
    assert not node.lab.view.receipts_of_node(node.id)
    assert node.find_loss_by_files(node.key) is None


async def test_version_pruned_from_the_history_of_a_secret_is_not_mistaken_for_data_loss(node):
    await node.lab.remove_service("red")
    secret = node.lab.view.secret_by_name("db").record
    newer = (
        msgspec.structs.replace(secret.primary, number=2 + n) for n in range(MAX_DESTROYED_VERSIONS)
    )
    await node.lab.write(msgspec.structs.replace(secret, versions=tuple(newer)))
    for _ in range(2):
        await node.sweep()
        node.lab.clock.advance(RECEIPT_RETENTION_S)
    await node.record_heartbeat()
    await node.lab.set_node_state(node.id, NodeState.READY)
    assert not node.lab.view.receipts_of_node(node.id)
    assert node.find_loss_by_files(node.key) is None


async def test_secrets_that_a_node_had_before_rejoining_raise_no_data_loss_alarm(node):
    node.lab.clock.advance(1)
    node.id = await node.lab.join("again")
    assert node.find_loss_by_files(node.key) is None
    node.seen = None
    assert node.find_loss_by_files(UNKNOWN) is None


@pytest.mark.parametrize("is_migration", [False, True])
async def test_unknown_secret_version_from_before_a_restore_raises_no_data_loss_alarm(
    node, is_migration
):
    await begin_incarnation(node.lab, is_restore=not is_migration, is_complete=is_migration)
    await admit(node.lab, node.id)
    assert node.find_loss_by_files(node.key, UNKNOWN) is None
    node.seen = get_latest_revision(node.lab)
    await node.lab.set_node_state(
        node.id, NodeState.READY, lost=(LostVersion(*msgspec.structs.astuple(UNKNOWN), ""),)
    )
    assert node.find_loss_by_files(node.key, UNKNOWN) is None, "it retains that file"
    next_one = max(2, node.lab.store.cluster.first_version)
    assert node.find_loss_by_files(VersionKey(node.key.secret_id, next_one)) == "version"


async def test_node_coming_from_a_restored_copy_of_the_cluster_raises_no_data_loss_alarm(node):
    node.seen = RevisionPair(node.seen.counter + 1, "d" * 26, 1)
    assert node.find_loss_by_files(UNKNOWN) is None


async def test_store_data_loss_is_detected_if_a_node_has_a_recent_but_unrecorded_certificate(node):
    now_s = node.lab.clock.now_s()
    assert node.find_loss_by_certificate(now_s - 1) is None
    assert node.find_loss_by_certificate(now_s + 2) == "certificate"
    await begin_incarnation(node.lab)
    await admit(node.lab, node.id)
    assert node.find_loss_by_certificate(now_s + 2) is None, "the admin has admitted another one"
    assert node.find_loss_by_certificate(node.lab.clock.now_s()) == "certificate"
