"""Receipts of many nodes in one record: managers agree on each of them, before and after a
restart, and those of earlier releases go on."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import timedelta

import msgspec
import pytest

from strongroom.cluster.control.duties.sweep import unneeded_receipts
from strongroom.cluster.control.rules.delivery.receipts import RECEIPT_RETENTION_S
from strongroom.cluster.dispatcher import receipts as written
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.seal.keyring import FIRST_FORMAT, NEWEST_FORMAT
from strongroom.cluster.store.indexes import Steps
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.services import TaskStatusRecord
from strongroom.cluster.store.start_check import check_against_chains
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import View
from tests.harness.components.stores import StoreLab
from tests.unit.dispatcher.deliveries import PAIR, ack, assigned, ensured, lagging_manager
from tests.unit.dispatcher.health_reports import notes, report
from tests.unit.dispatcher.lab import DispatchLab, Talk

COUNT = 5


async def everywhere(lab: DispatchLab, count: int = COUNT) -> list[NodeId]:
    """Place service `red` with two secrets on some nodes."""
    nodes = [await lab.join(f"node-{number}") for number in range(count)]
    for name in ("db", "key"):
        await lab.secret(name, b"x")
    await lab.service("red", "db", "key", is_global=True)
    await lab.settle(lab.duty())
    return nodes


def shown(view: View) -> tuple[dict[str, ReceiptRecord], dict[str, TaskStatusRecord]]:
    """Return receipts and statuses, by id."""
    receipts = {one.record.id: one.record for one in view.receipts.values()}
    return receipts, {one.record.id: one.record for one in view.task_statuses.values()}


@asynccontextmanager
async def talking(lab: DispatchLab, nodes: Sequence[NodeId]) -> AsyncIterator[list[Talk]]:
    async with AsyncExitStack() as sessions:
        talks = [await sessions.enter_async_context(lab.talk(one)) for one in nodes]
        await answer(talks, wire.Snapshot)
        yield talks


async def answer(talks: Sequence[Talk], kind: type[wire.Snapshot] | type[wire.Delta]) -> None:
    manifests = [await talk.link.next(kind) for talk in talks]
    answers = (talk.carry_out(one) for talk, one in zip(talks, manifests, strict=True))
    await asyncio.gather(*answers)


async def test_a_manager_that_starts_sees_what_the_others_see(
    lab: DispatchLab, stores: StoreLab
) -> None:
    """It reads the records in another order than they were written."""
    nodes = await everywhere(lab)
    async with talking(lab, nodes) as talks:
        lab.clock.advance(60)
        await lab.rotate("db", b"second")
        await answer(talks, wire.Delta)
        lab.clock.advance(60)
        await lab.versions.rollback(lab.context(), "db", Rollback(version=1))
        await answer(talks[1:], wire.Delta)
        refused = await talks[0].link.next(wire.Delta)
        (service_id,) = (one.service_id for one in refused.changed)
        result = wire.ServiceResult(service_id, (), "no room", 1)
        talks[0].link.say(wire.Ack(refused.revision, (result,)))
        await talks[0].heard()
    receipts, statuses = shown(lab.view)
    assert {one.error for one in statuses.values()} == {"", "no room"}
    mounted = {tuple(m.version for m in one.mounted) for one in statuses.values()}
    assert mounted == {(), (1, 1)}
    held = [one for one in receipts.values() if one.dropped_at is None]
    assert {one.version for one in held} == {1}
    assert len(lab.view.receipt_records) == 0
    assert len(lab.view.deliveries) < len(receipts)
    other = await stores.open("m2", "b2")
    assert shown(other.view) == (receipts, statuses)
    await check_against_chains(other)
    assert not other.view.faults


async def test_a_check_of_other_versions_counts_for_nothing_in_an_ack_of_many_writes(
    lab: DispatchLab, stores: StoreLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a rollout passes its canary by the health that this had with the version before."""
    monkeypatch.setattr(written, "STEPS_PER_WRITE", 1)
    (node_id,) = await everywhere(lab, 1)
    (service_id,) = assigned(lab, node_id)
    keys = lab.key_of("db"), lab.key_of("key")
    await ensured(lab, [node_id])
    await lab.receipts.acknowledge(node_id, ack(service_id, *keys), {})
    heard = notes(lab, node_id)
    heard.take(report(service_id, *keys))
    await heard.write()
    seen: list[tuple[set[int], bool | None]] = []

    def look(_: object) -> None:
        (one,) = (stored.record for stored in lab.view.task_statuses.values())
        seen.append(({m.version for m in one.mounted}, one.healthy))

    look(None)
    lab.view.subscribe(look)
    for number, change in ((2, lab.rotate("db", b"second")), (1, back(lab))):
        await change
        await ensured(lab, [node_id])
        said = ack(service_id, lab.key_of("db", number), keys[1])
        await lab.receipts.acknowledge(node_id, said, {})
        other = await stores.open(f"m{number + 1}", f"b{number + 1}")
        assert shown(other.view) == shown(lab.view)
    assert seen[0] == ({1}, True), "the control"
    assert [one for one in seen if one[1] and one[0] != {1}] == []
    assert seen[-1] == ({1}, None), "it is asked anew"


async def test_health_ends_with_the_versions_whoever_wrote_it_last(lab: DispatchLab) -> None:
    """A report of the node's session before may be written between two writes of an ack."""
    (node_id,) = await everywhere(lab, 1)
    (service_id,) = assigned(lab, node_id)
    keys = lab.key_of("db"), lab.key_of("key")
    await ensured(lab, [node_id])
    await lab.receipts.acknowledge(node_id, ack(service_id, *keys), {})
    await lab.rotate("db", b"second")
    await ensured(lab, [node_id])
    heard = notes(lab, node_id)
    heard.take(report(service_id, *keys))
    await heard.write()
    assert [one.record.healthy for one in lab.view.task_statuses.values()] == [True]
    steps = Steps(lab.view.deliveries)
    (second,) = (one for one in lab.view.receipts.values() if one.record.version == 2)
    steps.add(Replace(second, msgspec.structs.replace(second.record, acked_at=lab.clock.now_s())))
    await lab.store.update(lambda _: Write(tuple(steps)))
    assert [one.record.healthy for one in lab.view.task_statuses.values()] == [None]


async def back(lab: DispatchLab) -> None:
    await lab.versions.rollback(lab.context(), "db", Rollback(version=1))


async def test_nodes_that_moved_to_other_managers_answer_at_once(
    lab: DispatchLab, stores: StoreLab
) -> None:
    """Their receipts are in one record, which both managers write."""
    nodes = await everywhere(lab, 8)
    assert await ensured(lab, nodes) == [None] * len(nodes)
    assert len(lab.view.deliveries) == 1
    (service_id,) = assigned(lab, nodes[0])
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    said = ack(service_id, lab.key_of("db"), lab.key_of("key"))
    answers = [
        (lab, other)[at % 2].receipts.acknowledge(node_id, said, {})
        for at, node_id in enumerate(nodes)
    ]
    await asyncio.gather(*answers)
    await lab.store.barrier()
    assert all(one.record.acked_at is not None for one in lab.view.receipts.values())
    assert len(lab.view.task_statuses) == len(nodes)


async def test_what_two_managers_issue_at_once_ends_with_one_answer(
    lab: DispatchLab, stores: StoreLab
) -> None:
    """A node reports a removal once; a record that it did not end would wait for ever."""
    nodes = await everywhere(lab, 1)
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    await asyncio.gather(ensured(lab, nodes), ensured(other, nodes))
    await lab.store.barrier()
    assert len(lab.view.deliveries) == 2
    (service_id,) = assigned(lab, nodes[0])
    said = ack(service_id, lab.key_of("db"), lab.key_of("key"))
    await lab.receipts.acknowledge(nodes[0], said, {})
    states = [state for one in lab.view.deliveries.values() for state in one.record.states]
    assert all(state.acked_at is not None for state in states)
    await lab.receipts.acknowledge(nodes[0], wire.Ack(PAIR, (), (service_id,)), {})
    assert all(one.record.dropped_at is not None for one in lab.view.receipts.values())


@pytest.mark.parametrize("stores", [FIRST_FORMAT], indirect=True)
async def test_receipts_from_before_the_upgrade_go_on(lab: DispatchLab, stores: StoreLab) -> None:
    nodes = await everywhere(lab)
    async with talking(lab, nodes) as talks:
        assert len(lab.view.deliveries) == 0
        before = lab.view.receipts.values()
        assert all(one.record.acked_at is not None for one in before)
        await lab.store.replace_keyring(replace(lab.store.keyring, format=NEWEST_FORMAT))
        await lab.rotate("db", b"second")
        await answer(talks, wire.Delta)
    assert len(lab.view.receipt_records) == len(before) == 2 * COUNT
    assert len(lab.view.deliveries) >= 1
    held = [one.record for one in lab.view.receipts.values() if one.record.dropped_at is None]
    names = {(one.secret_name, one.version) for one in held}
    assert names == {("db", 2), ("key", 1)}
    assert len(held) == 2 * COUNT
    other = await stores.open("m2", "b2", keyring=lab.store.keyring)
    assert shown(other.view) == shown(lab.view)


async def test_receipts_of_one_record_end_version_by_version(lab: DispatchLab) -> None:
    nodes = await everywhere(lab)
    await ensured(lab, nodes)
    await lab.remove_service("red")
    await lab.secrets.remove(lab.context(), "db")

    async def sweep() -> None:
        steps = tuple(unneeded_receipts(lab.view, lab.clock.now_s()))
        await lab.store.commit(Write(steps))

    await sweep()
    lab.clock.advance(timedelta(seconds=RECEIPT_RETENTION_S - 1))
    await sweep()
    marked = {one.record.secret_name: one.record.orphaned_at for one in lab.view.receipts.values()}
    assert marked["db"] is not None
    assert marked["key"] is None
    lab.clock.advance(timedelta(seconds=1))
    await sweep()
    assert {one.record.secret_name for one in lab.view.receipts.values()} == {"key"}
    assert len(lab.view.receipts) == COUNT
    await lab.secrets.remove(lab.context(), "key")
    await sweep()
    lab.clock.advance(timedelta(seconds=RECEIPT_RETENTION_S))
    await sweep()
    assert len(lab.view.deliveries) == len(lab.view.receipts) == 0


async def test_late_receipt_of_a_lagging_manager_does_not_undo_the_ack(lab, stores):
    nodes = await everywhere(lab, 1)
    (service_id,) = assigned(lab, nodes[0])
    async with lagging_manager(lab, stores) as (behind, engine):
        await ensured(lab, nodes)
        said = ack(service_id, lab.key_of("db"), lab.key_of("key"))
        await lab.receipts.acknowledge(nodes[0], said, {})
        stores.clock.advance(timedelta(seconds=1))
        issuing = asyncio.create_task(ensured(behind, nodes))
        await lab.view.wait_for(lab.view.revision + 1, 30)
        engine.flowing.set()
        await issuing
    await lab.store.barrier()
    assert len(lab.view.deliveries) == 2
    assert [one.record.acked_at is not None for one in lab.view.receipts.values()] == [True] * 2
    await lab.receipts.acknowledge(nodes[0], wire.Ack(PAIR, (), (service_id,)), {})
    assert all(one.record.dropped_at is not None for one in lab.view.receipts.values())
