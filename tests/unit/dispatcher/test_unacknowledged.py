"""Nodes that are ready but acknowledge nothing are named by every manager, until they do."""

import asyncio

import pytest
from msgspec.structs import replace

from strongroom.cluster.dispatcher.unacknowledged import OVERDUE_S, findings
from strongroom.cluster.protocol import wire
from strongroom.cluster.seal.keyring import FORMAT_2
from strongroom.cluster.store.steps import Replace, Write
from tests.unit.dispatcher.lab import DispatchLab


async def found(lab: DispatchLab, *others: DispatchLab) -> list[bool]:
    """Return for each manager whether it names the node, after the periodic write of the first."""
    await lab.presence.acks.write_changes(lab.presence._sessions.keys())
    for other in others:
        await other.store.barrier()
    return [
        any("node-of-red" in found["why"] for found in findings(one.view, one.presence.acks))
        for one in (lab, *others)
    ]


async def second_manager(lab: DispatchLab) -> DispatchLab:
    return DispatchLab(lab.stores, await lab.stores.open("m2"), "m2")


async def test_a_connected_node_is_named_from_its_overdue_ack_until_it_sends_it(
    lab: DispatchLab,
) -> None:
    node_id, other = await lab.running("db"), await second_manager(lab)
    async with lab.talk(node_id) as talk:
        await talk.carry_out(await talk.link.next(wire.Snapshot))
        for value in (b"second", b"third"):
            lab.clock.advance(10 * OVERDUE_S)
            assert await found(lab, other) == [False, False]
            await lab.rotate("db", value)
            delta = await talk.link.next(wire.Delta)
            lab.clock.advance(OVERDUE_S - 1)
            assert await found(lab, other) == [False, False]
            lab.clock.advance(1)
            assert await found(lab, other) == [True, True]
            await talk.carry_out(delta)
            assert await found(lab, other) == [False, False]


async def test_new_sessions_do_not_hide_it_and_an_ack_to_any_manager_ends_it(
    lab: DispatchLab,
) -> None:
    node_id, other = await lab.running("db"), await second_manager(lab)
    for _ in range(3):
        async with lab.talk(node_id) as talk:
            await talk.link.next(wire.Snapshot)
        lab.clock.advance(OVERDUE_S / 3)
    assert await found(lab, other) == [True, True]
    async with other.talk(node_id) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        assert await found(other, lab) == [True, True]
        await talk.carry_out(snapshot)
        assert await found(other, lab) == [False, False]
        assert await found(lab, other) == [False, False]


async def test_an_ack_during_the_write_of_the_finding_ends_it(lab: DispatchLab) -> None:
    node_id, other = await lab.running("db"), await second_manager(lab)
    async with lab.talk(node_id) as talk:
        await talk.link.next(wire.Snapshot)
        lab.clock.advance(OVERDUE_S)
        writing = asyncio.create_task(found(lab))
        while not (writing.done() or lab.view.node_statuses[node_id].record.unacknowledged_since):  # noqa: ASYNC110  # one turn of the loop matters
            await asyncio.sleep(0)
        assert not writing.done()
        lab.presence.acks.note_ack(node_id, is_last=True)
        await writing
        assert await found(lab, other) == [False, False]


@pytest.mark.parametrize("stores", [FORMAT_2], indirect=True)
async def test_before_format_3_only_the_manager_with_the_session_names_it(lab: DispatchLab) -> None:
    node_id, other = await lab.running("db"), await second_manager(lab)
    async with lab.talk(node_id) as talk:
        await talk.link.next(wire.Snapshot)
        lab.clock.advance(OVERDUE_S)
        assert await found(lab, other) == [True, False]


async def test_finding_that_a_former_manager_writes_after_the_last_ack_ends(lab):
    node_id = await lab.running("db")
    async with lab.talk(node_id) as talk:
        await talk.carry_out(await talk.link.next(wire.Snapshot))
        assert await found(lab) == [False]
        stored = lab.view.node_statuses[node_id]
        late = replace(stored.record, unacknowledged_since=lab.clock.now_s())
        await lab.store.commit(Write((Replace(stored, late),)))
        assert await found(lab) == [False]
        assert lab.view.node_statuses[node_id].record.unacknowledged_since is None
