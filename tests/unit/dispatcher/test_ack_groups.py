"""Acknowledgements from nodes that got a delivery together are briefly held, to store them in one
write.
"""

import asyncio

import pytest

from strongroom.cluster.dispatcher import ack_groups
from strongroom.cluster.dispatcher.ack_groups import FEWEST, AckGroups

NODES = [f"n{number}" for number in range(FEWEST)]


async def collect_done_states(*acks):
    for _ in range(5):
        await asyncio.sleep(0)
    return {ack.done() for ack in acks}


@pytest.mark.parametrize("end", ["the last ack", "a hurry", "the time"])
async def test_acks_from_a_group_of_nodes_wait_for_each_other_for_a_limited_time(end, monkeypatch):
    monkeypatch.setattr(ack_groups, "WAIT_S", 0.05 if end == "the time" else 60.0)
    groups = AckGroups()
    groups.expect(NODES)
    acks = [asyncio.create_task(groups.wait(node_id)) for node_id in NODES[:-1]]
    if end != "the time":
        assert await collect_done_states(*acks) == {False}
    if end == "the last ack":
        acks.append(asyncio.create_task(groups.wait(NODES[-1])))
    elif end == "a hurry":
        groups.end_wait(NODES[0])
    await asyncio.wait_for(asyncio.gather(*acks), 10.0)
    later = [asyncio.create_task(groups.wait(node_id)) for node_id in (NODES[0], NODES[-1])]
    assert await collect_done_states(*later) == {True}


async def test_acks_of_a_small_group_of_nodes_are_stored_without_a_batching_delay():
    groups = AckGroups()
    groups.expect(NODES[1:] * 2)
    assert await collect_done_states(asyncio.create_task(groups.wait(NODES[1]))) == {True}
