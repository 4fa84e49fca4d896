"""The delivery receipts of many nodes are stored in one record. All managers must read the same
receipts from it, even after a restart or an upgrade.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta

import msgspec
import pytest

from strongroom.cluster.control.duties.sweep import unneeded_receipts
from strongroom.cluster.control.rules.delivery.receipts import RECEIPT_RETENTION_S
from strongroom.cluster.dispatcher import receipts as written
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.store.indexes import Steps
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.services import TaskStatusRecord
from strongroom.cluster.store.start_check import check_against_chains
from strongroom.cluster.store.steps import Create, Replace, Write
from strongroom.cluster.store.view import View
from tests.harness.components.stores import StoreFixture
from tests.unit.dispatcher.deliveries import (
    PAIR,
    build_ack,
    ensure_receipts,
    get_assignments,
    run_lagging_manager,
)
from tests.unit.dispatcher.health_reports import build_health_notes, build_health_report
from tests.unit.dispatcher.lab import ConnectedAgent, DispatchLab

COUNT = 5


async def place_global_service(lab: DispatchLab, count: int = COUNT) -> list[NodeId]:
    """Create `count` nodes that all run the service `red` with two secrets; return their ids."""
    nodes = [await lab.join(f"node-{number}") for number in range(count)]
    for name in ("db", "key"):
        await lab.create_secret(name, b"x")
    await lab.create_service("red", "db", "key", is_global=True)
    await lab.run_rounds(lab.duty())
    return nodes


def read_receipts_and_statuses(
    view: View,
) -> tuple[dict[str, ReceiptRecord], dict[str, TaskStatusRecord]]:
    """Return the store's delivery receipts and task statuses, as two dictionaries keyed by id."""
    receipts = {stored.record.id: stored.record for stored in view.receipts.values()}
    return receipts, {stored.record.id: stored.record for stored in view.task_statuses.values()}


@asynccontextmanager
async def connect_all(
    lab: DispatchLab, nodes: Sequence[NodeId]
) -> AsyncIterator[list[ConnectedAgent]]:
    async with AsyncExitStack() as sessions:
        agents = [
            await sessions.enter_async_context(lab.connect_agent(node_id)) for node_id in nodes
        ]
        await acknowledge_all(agents, wire.Snapshot)
        yield agents


async def acknowledge_all(
    agents: Sequence[ConnectedAgent], kind: type[wire.Snapshot | wire.Delta]
) -> None:
    manifests = [await agent.link.next(kind) for agent in agents]
    acks = (agent.acknowledge(manifest) for agent, manifest in zip(agents, manifests, strict=True))
    await asyncio.gather(*acks)


async def test_newly_started_manager_sees_the_same_delivery_receipts_and_statuses(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    """A running manager sees records in the order they were written, but a starting manager loads
    them in another order. Both must reach the same result, or they would disagree on which node has
    which secret.
    """
    nodes = await place_global_service(lab)
    async with connect_all(lab, nodes) as agents:
        lab.clock.advance(60)
        await lab.rotate("db", b"second")
        await acknowledge_all(agents, wire.Delta)
        lab.clock.advance(60)
        await lab.versions.rollback(lab.context(), "db", Rollback(version=1))
        await acknowledge_all(agents[1:], wire.Delta)
        refused = await agents[0].link.next(wire.Delta)
        (service_id,) = (assignment.service_id for assignment in refused.changed)
        result = wire.ServiceResult(service_id, (), "no room", 1)
        agents[0].link.send_as_agent(wire.Ack(refused.revision, (result,)))
        await agents[0].wait_until_processed()
    receipts, statuses = read_receipts_and_statuses(lab.view)
    assert {status.error for status in statuses.values()} == {"", "no room"}
    mounted = {tuple(m.version for m in status.mounted) for status in statuses.values()}
    assert mounted == {(), (1, 1)}
    held = [receipt for receipt in receipts.values() if receipt.dropped_at is None]
    assert {receipt.version for receipt in held} == {1}
    assert len(lab.view.receipt_records) == 0
    assert len(lab.view.deliveries) < len(receipts)
    other = await stores.open("m2", "b2")
    assert read_receipts_and_statuses(other.view) == (receipts, statuses)
    await check_against_chains(other)
    assert not other.view.faults


async def test_health_result_from_before_a_rotation_is_never_shown_for_the_new_secret_version(
    lab: DispatchLab, stores: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node's acknowledgement of a new secret version may be stored in several writes. If the task
    still appeared healthy between them, a rollout could continue because of a health check that was
    made with the old version.
    """
    monkeypatch.setattr(written, "STEPS_PER_WRITE", 1)
    (node_id,) = await place_global_service(lab, 1)
    (service_id,) = get_assignments(lab, node_id)
    keys = lab.key_of("db"), lab.key_of("key")
    await ensure_receipts(lab, [node_id])
    await lab.receipts.acknowledge(node_id, build_ack(service_id, *keys), {})
    notes = build_health_notes(lab, node_id)
    notes.take(build_health_report(service_id, *keys))
    await notes.write()
    seen: list[tuple[set[int], bool | None]] = []

    def look(_: object) -> None:
        (status,) = (stored.record for stored in lab.view.task_statuses.values())
        seen.append(({m.version for m in status.mounted}, status.healthy))

    look(None)
    lab.view.subscribe(look)
    for number, change in ((2, lab.rotate("db", b"second")), (1, roll_back(lab))):
        await change
        await ensure_receipts(lab, [node_id])
        message = build_ack(service_id, lab.key_of("db", number), keys[1])
        await lab.receipts.acknowledge(node_id, message, {})
        other = await stores.open(f"m{number + 1}", f"b{number + 1}")
        assert read_receipts_and_statuses(other.view) == read_receipts_and_statuses(lab.view)
    assert seen[0] == ({1}, True), "the control"
    assert [sample for sample in seen if sample[1] and sample[0] != {1}] == []
    assert seen[-1] == ({1}, None), "it is asked anew"


async def test_acknowledging_a_new_secret_version_resets_the_tasks_health(
    lab: DispatchLab,
) -> None:
    """A node's acknowledgement of a new secret version may be stored in two writes, and a late
    health report about the old version can arrive between them. The second write must clear that
    report, or the new version would appear healthy without a check.
    """
    (node_id,) = await place_global_service(lab, 1)
    (service_id,) = get_assignments(lab, node_id)
    keys = lab.key_of("db"), lab.key_of("key")
    await ensure_receipts(lab, [node_id])
    await lab.receipts.acknowledge(node_id, build_ack(service_id, *keys), {})
    await lab.rotate("db", b"second")
    await ensure_receipts(lab, [node_id])
    notes = build_health_notes(lab, node_id)
    notes.take(build_health_report(service_id, *keys))
    await notes.write()
    assert [stored.record.healthy for stored in lab.view.task_statuses.values()] == [True]
    steps = Steps(lab.view.deliveries)
    (second,) = (stored for stored in lab.view.receipts.values() if stored.record.version == 2)
    steps.add(Replace(second, msgspec.structs.replace(second.record, acked_at=lab.clock.now_s())))
    await lab.store.update(lambda _: Write(tuple(steps)))
    assert [stored.record.healthy for stored in lab.view.task_statuses.values()] == [None]


async def roll_back(lab: DispatchLab) -> None:
    await lab.versions.rollback(lab.context(), "db", Rollback(version=1))


async def test_concurrent_acks_through_two_managers_are_all_stored(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    """Deliveries to several nodes are stored in one record. When those nodes acknowledge through
    different managers at once, neither manager may overwrite the other's change to that record.
    """
    nodes = await place_global_service(lab, 8)
    assert await ensure_receipts(lab, nodes) == [None] * len(nodes)
    assert len(lab.view.deliveries) == 1
    (service_id,) = get_assignments(lab, nodes[0])
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    message = build_ack(service_id, lab.key_of("db"), lab.key_of("key"))
    acks = [
        (lab, other)[at % 2].receipts.acknowledge(node_id, message, {})
        for at, node_id in enumerate(nodes)
    ]
    await asyncio.gather(*acks)
    await lab.store.barrier()
    assert all(stored.record.acked_at is not None for stored in lab.view.receipts.values())
    assert len(lab.view.task_statuses) == len(nodes)


async def test_one_ack_updates_duplicate_delivery_receipts_from_two_managers(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    """Two managers may each record the same delivery, but the node reports deleting the file only
    once. If that report updated only one record, the other would say for ever that the node has the
    secret.
    """
    nodes = await place_global_service(lab, 1)
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    await asyncio.gather(ensure_receipts(lab, nodes), ensure_receipts(other, nodes))
    await lab.store.barrier()
    assert len(lab.view.deliveries) == 2
    (service_id,) = get_assignments(lab, nodes[0])
    message = build_ack(service_id, lab.key_of("db"), lab.key_of("key"))
    await lab.receipts.acknowledge(nodes[0], message, {})
    states = [state for stored in lab.view.deliveries.values() for state in stored.record.states]
    assert all(state.acked_at is not None for state in states)
    await lab.receipts.acknowledge(nodes[0], wire.Ack(PAIR, (), (service_id,)), {})
    assert all(stored.record.dropped_at is not None for stored in lab.view.receipts.values())


async def write_single_receipts(lab: DispatchLab, node_id: NodeId) -> None:
    """Store each of a node's receipts as a record of its own, as store format 1 did."""
    (assignment,) = assignments_of(lab.view, node_id).values()
    (wanted,) = written._split_unissued(lab.view, node_id, assignment, "")
    receipts = lab.receipts._prepare_issue(lab.view, wanted).receipts
    await lab.store.commit(Write(tuple(map(Create, receipts))))


async def test_delivery_receipts_from_store_format_1_are_still_updated(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    nodes = await place_global_service(lab)
    for node_id in nodes:
        await write_single_receipts(lab, node_id)
    async with connect_all(lab, nodes) as agents:
        assert len(lab.view.deliveries) == 0
        before = lab.view.receipts.values()
        assert all(stored.record.acked_at is not None for stored in before)
        await lab.rotate("db", b"second")
        await acknowledge_all(agents, wire.Delta)
    assert len(lab.view.receipt_records) == len(before) == 2 * COUNT
    assert len(lab.view.deliveries) >= 1
    held = [
        stored.record for stored in lab.view.receipts.values() if stored.record.dropped_at is None
    ]
    names = {(receipt.secret_name, receipt.version) for receipt in held}
    assert names == {("db", 2), ("key", 1)}
    assert len(held) == 2 * COUNT
    other = await stores.open("m2", "b2", keyring=lab.store.keyring)
    assert read_receipts_and_statuses(other.view) == read_receipts_and_statuses(lab.view)


async def test_delivery_receipts_that_share_a_record_expire_independently(lab: DispatchLab):
    nodes = await place_global_service(lab)
    await ensure_receipts(lab, nodes)
    await lab.remove_service("red")
    await lab.secrets.remove(lab.context(), "db")

    async def sweep() -> None:
        steps = tuple(unneeded_receipts(lab.view, lab.clock.now_s()))
        await lab.store.commit(Write(steps))

    await sweep()
    lab.clock.advance(timedelta(seconds=RECEIPT_RETENTION_S - 1))
    await sweep()
    marked = {
        stored.record.secret_name: stored.record.orphaned_at
        for stored in lab.view.receipts.values()
    }
    assert marked["db"] is not None
    assert marked["key"] is None
    lab.clock.advance(timedelta(seconds=1))
    await sweep()
    assert {stored.record.secret_name for stored in lab.view.receipts.values()} == {"key"}
    assert len(lab.view.receipts) == COUNT
    await lab.secrets.remove(lab.context(), "key")
    await sweep()
    lab.clock.advance(timedelta(seconds=RECEIPT_RETENTION_S))
    await sweep()
    assert len(lab.view.deliveries) == len(lab.view.receipts) == 0


async def test_acknowledged_delivery_stays_acknowledged_if_a_lagging_manager_records_it_again(
    lab, stores
):
    nodes = await place_global_service(lab, 1)
    (service_id,) = get_assignments(lab, nodes[0])
    async with run_lagging_manager(lab, stores) as (behind, engine):
        await ensure_receipts(lab, nodes)
        message = build_ack(service_id, lab.key_of("db"), lab.key_of("key"))
        await lab.receipts.acknowledge(nodes[0], message, {})
        stores.clock.advance(timedelta(seconds=1))
        issuing = asyncio.create_task(ensure_receipts(behind, nodes))
        await lab.view.wait_for(lab.view.revision + 1, 30)
        engine.flowing.set()
        await issuing
    await lab.store.barrier()
    assert len(lab.view.deliveries) == 2
    assert [stored.record.acked_at is not None for stored in lab.view.receipts.values()] == [
        True
    ] * 2
    await lab.receipts.acknowledge(nodes[0], wire.Ack(PAIR, (), (service_id,)), {})
    assert all(stored.record.dropped_at is not None for stored in lab.view.receipts.values())
