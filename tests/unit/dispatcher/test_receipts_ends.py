"""Tests when a recorded delivery stops being pending.

Deliveries are recorded before they are sent, so some never arrive. Such a delivery ends with the
node's next acknowledgement.
"""

import asyncio

import msgspec
import pytest

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.protocol.ids import NodeId
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import AUDITOR
from tests.unit.dispatcher.deliveries import (
    InterruptedEngine,
    build_ack,
    get_assignments,
    hooked_engine,
    hooked_lab,
    place_and_issue,
)
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine

__all__ = ["hooked_engine", "hooked_lab"]


def list_pending_versions(lab: DispatchLab, node_id: NodeId) -> list[int]:
    """Return the numbers of the secret versions whose delivery to the node awaits confirmation."""
    return [stored.record.version for stored in lab.view.receipts_waiting(node_id)]


def get_receipt_state(lab: DispatchLab, node_id: NodeId, number: int) -> tuple[bool, bool]:
    """Return two flags from the record of sending version `number` of the secret `db` to the node.

    They say whether the node has acknowledged that version, and whether it is gone from the node.
    """
    receipt = lab.receipt(node_id, "db", number)
    assert receipt is not None
    return receipt.acked_at is not None, receipt.dropped_at is not None


def get_revision(lab: DispatchLab) -> wire.RevisionPair:
    return wire.RevisionPair(1, "first", lab.view.revision)


# --- sessions -----------------------------------------------------------------------------------


async def test_delivery_stops_being_pending_if_its_version_is_replaced_before_it_is_sent(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    node_id = await lab.deploy_service("db")

    async def rotate() -> None:
        if lab.receipt(node_id, "db") is not None:  # the receipt is there, the value not yet sent
            engine.before_barrier = None
            await lab.rotate("db", b"second")

    engine.before_barrier = rotate
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        assert list_pending_versions(lab, node_id) == [1, 2]
        await agent.acknowledge(snapshot)
    assert list_pending_versions(lab, node_id) == []
    assert [get_receipt_state(lab, node_id, number) for number in (1, 2)] == [
        (False, True),
        (True, False),
    ]


async def test_unacknowledged_secret_version_still_counts_as_sent_after_a_rotation(
    lab: DispatchLab,
) -> None:
    """A node may have read a secret without acknowledging it, so reports of who received the secret
    must include that node.
    """
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
    sent = lab.receipt(node_id, "db")
    assert sent is not None
    lab.clock.advance(60)
    await lab.rotate("db", b"second")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
    assert list_pending_versions(lab, node_id) == []
    ended_at = lab.clock.now_s()
    assert lab.receipt(node_id, "db") == msgspec.structs.replace(sent, dropped_at=ended_at)
    versions = (await lab.exposure.where(AUDITOR, "db"))["versions"]
    assert isinstance(versions, list)
    shown = [
        {key: version[key] for key in ("version", "issued", "acknowledged", "held")}
        for version in versions
    ]
    assert shown == [
        {"version": 2, "issued": 1, "acknowledged": 1, "held": 1},
        {"version": 1, "issued": 1, "acknowledged": 0, "held": 0},
    ]


@pytest.mark.parametrize("report", ["gone", "removal failed", "late"])
async def test_files_of_a_removed_service_count_as_deleted_only_once_the_node_confirms(lab, report):
    """After a restore, recovery or reboot, an agent may have no files of a removed service left,
    and so never reports deleting them. An acknowledgement that omits the service therefore counts
    as proof of deletion, unless it is for an update from before the removal.
    """
    node_id = await lab.deploy_service("db")
    await lab.report_mounted("red", node_id, {"db": 1})
    receipt, earlier = lab.receipt(node_id, "db"), get_revision(lab)
    await lab.remove_service("red")
    failure = wire.ServiceResult(receipt.service_id, (lab.key_of("db"),), "busy")
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        revision = earlier if report == "late" else snapshot.revision
        agent.link.send_as_agent(
            wire.Ack(revision, (failure,) if report == "removal failed" else ())
        )
        await agent.wait_until_processed()
    assert (lab.view.receipts.get(receipt.id).record.dropped_at is not None) == (report == "gone")


async def test_secret_resent_after_a_rollback_is_pending_until_the_node_acknowledges_it(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
    first = lab.receipt(node_id, "db")
    assert first is not None
    await lab.rotate("db", b"second")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        lab.clock.advance(60)
        await lab.versions.rollback(lab.context(), "db", Rollback(version=1))
        delta = await agent.link.next(wire.Delta)
        assert list_pending_versions(lab, node_id) == [1]
        again = lab.receipt(node_id, "db")
        assert again is not None
        assert again.first_issued_at == first.issued_at
        assert again.dropped_at is None
        await agent.acknowledge(delta)
    assert get_receipt_state(lab, node_id, 1) == (True, False)


async def test_delivery_stops_being_pending_if_its_service_is_removed_before_it_is_sent(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    node_id = await lab.deploy_service("db")

    async def remove() -> None:
        if list_pending_versions(lab, node_id):
            engine.before_barrier = None
            await lab.remove_service("red")

    engine.before_barrier = remove
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        assert snapshot.services == ()
        assert list_pending_versions(lab, node_id) == [1]
        await agent.acknowledge(snapshot)
    assert list_pending_versions(lab, node_id) == []


async def test_cancelled_secret_delivery_does_not_stay_pending_forever(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    """A delivery may be recorded and then cancelled before it is sent. Only the node's next
    acknowledgement closes that record, and a node acknowledges only updates. Without an empty
    update, the delivery would keep appearing as unconfirmed.
    """
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))

        async def remove() -> None:
            if list_pending_versions(lab, node_id):
                engine.before_barrier = None
                await lab.remove_service("blue")
                raise NoQuorum

        engine.before_barrier = remove
        await lab.create_service("blue", "db", uid=22_000, constraints=("node.name==node-of-red",))
        await lab.run_rounds(lab.duty())
        delta = await agent.link.next(wire.Delta)
        assert delta.changed == ()
        assert delta.removed == ()
        assert list_pending_versions(lab, node_id) == [1]
        await agent.acknowledge(delta)
        assert list_pending_versions(lab, node_id) == []
        await agent.wait_until_processed()
        assert sum(isinstance(message, wire.Delta) for message in agent.link.sent) == 1


async def test_no_update_is_sent_to_a_node_while_its_ack_is_being_stored(
    hooked_lab: DispatchLab, hooked_engine: InterruptedEngine, stores: StoreFixture
) -> None:
    """Storing a node's acknowledgement records which secret versions the node does not have. If one
    of them were sent at that moment, the node would have a secret that the store says it lacks.
    """
    node_id = await hooked_lab.deploy_service("db")
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    held, released = asyncio.Event(), asyncio.Event()

    async def hold() -> None:
        if not held.is_set():
            held.set()
            await released.wait()

    async with hooked_lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        hooked_engine.before_transaction = hold
        acking = asyncio.create_task(agent.acknowledge(snapshot))
        await held.wait()
        await other.rotate("db", b"second")
        await hooked_lab.view.wait_for(other.view.revision, 30.0)
        await asyncio.sleep(0.1)
        assert not any(isinstance(message, wire.Delta) for message in agent.link.sent)
        released.set()
        await agent.link.next(wire.Delta)
        await acking


# --- acks that leave a receipt open --------------------------------------------------------------


async def issue_two_versions(lab: DispatchLab) -> tuple[NodeId, str]:
    """Deploy a service, and record versions 1 and 2 of its secret `db` as sent to its node.

    Return the node's id and the service's id.
    """
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.rotate("db", b"second")
    await lab.receipts.ensure(node_id, get_assignments(lab, node_id).values())
    return node_id, service_id


@pytest.mark.parametrize("behind", [True, False])
async def test_ack_of_an_update_leaves_later_deliveries_pending(
    lab: DispatchLab, *, behind: bool
) -> None:
    """A node's acknowledgement of an update says nothing about deliveries recorded after that
    update. They may still be on their way, possibly from another manager, so they must not be
    marked as finished.
    """
    node_id, service_id = await issue_two_versions(lab)
    first = lab.view.receipts_waiting(node_id)[0]
    assert first.record.version == 1
    last = wire.RevisionPair(1, "first", first.mod_revision - behind)
    message = msgspec.structs.replace(build_ack(service_id, lab.key_of("db", 2)), revision=last)
    await lab.receipts.acknowledge(node_id, message, get_assignments(lab, node_id), last)
    assert list_pending_versions(lab, node_id) == ([1] if behind else [])


async def test_ack_of_an_outdated_update_leaves_unconfirmed_deliveries_pending(lab: DispatchLab):
    node_id, service_id = await issue_two_versions(lab)
    last = get_revision(lab)
    late = msgspec.structs.replace(last, number=last.number - 1)
    message = msgspec.structs.replace(build_ack(service_id, lab.key_of("db", 2)), revision=late)
    await lab.receipts.acknowledge(node_id, message, get_assignments(lab, node_id), last)
    assert list_pending_versions(lab, node_id) == [1]


async def test_deliveries_stay_pending_until_the_agent_acks_without_an_error(
    lab: DispatchLab,
) -> None:
    node_id, service_id = await issue_two_versions(lab)
    last, sent = get_revision(lab), get_assignments(lab, node_id)
    failed = msgspec.structs.replace(build_ack(service_id, error="no room"), revision=last)
    await lab.receipts.acknowledge(node_id, failed, sent, last)
    assert list_pending_versions(lab, node_id) == [1, 2]
    second = lab.receipt(node_id, "db", 2)
    assert second is not None
    assert second.error == "no room"
    message = msgspec.structs.replace(build_ack(service_id, lab.key_of("db", 2)), revision=last)
    await lab.receipts.acknowledge(node_id, message, sent, last)
    assert list_pending_versions(lab, node_id) == []


async def test_delivery_stays_pending_if_the_ack_omits_its_secret_version(lab: DispatchLab):
    node_id, service_id = await place_and_issue(lab, "db")
    last = get_revision(lab)
    message = msgspec.structs.replace(build_ack(service_id), revision=last)
    await lab.receipts.acknowledge(node_id, message, get_assignments(lab, node_id), last)
    assert list_pending_versions(lab, node_id) == [1]


async def test_ack_for_one_service_leaves_deliveries_to_another_service_pending(lab: DispatchLab):
    """Two services on a node may get the same secret in one message, but each has its own files.
    Confirming one service's files must not mark the other's as delivered.
    """
    node_id = await lab.deploy_service("db")
    await lab.create_service("blue", "db", uid=22_000, constraints=("node.name==node-of-red",))
    await lab.run_rounds(lab.duty())
    await lab.receipts.ensure(node_id, get_assignments(lab, node_id).values())
    await lab.rotate("db", b"second")
    sent = get_assignments(lab, node_id)
    await lab.receipts.ensure(node_id, sent.values())
    last = get_revision(lab)
    for name, left in (("red", [1, 2]), ("blue", [])):
        (service_id,) = (
            assignment.service_id for assignment in sent.values() if assignment.name == name
        )
        message = msgspec.structs.replace(build_ack(service_id, lab.key_of("db", 2)), revision=last)
        await lab.receipts.acknowledge(node_id, message, sent, last)
        assert list_pending_versions(lab, node_id) == left
