"""Acks of nodes that got their receipts together wait for each other, and for nobody for long."""

import asyncio

import pytest

from strongroom.cluster.dispatcher import ack_groups
from strongroom.cluster.dispatcher.ack_groups import FEWEST, AckGroups

NODES = [f"n{number}" for number in range(FEWEST)]


async def have_passed(*acks):
    for _ in range(5):
        await asyncio.sleep(0)
    return {ack.done() for ack in acks}


@pytest.mark.parametrize("end", ["the last ack", "a hurry", "the time"])
async def test_acks_wait_until(end, monkeypatch):
    monkeypatch.setattr(ack_groups, "WAIT_S", 0.05 if end == "the time" else 60.0)
    groups = AckGroups()
    groups.expect(NODES)
    acks = [asyncio.create_task(groups.wait(one)) for one in NODES[:-1]]
    if end != "the time":
        assert await have_passed(*acks) == {False}
    if end == "the last ack":
        acks.append(asyncio.create_task(groups.wait(NODES[-1])))
    elif end == "a hurry":
        groups.end_wait(NODES[0])
    await asyncio.wait_for(asyncio.gather(*acks), 10.0)
    later = [asyncio.create_task(groups.wait(one)) for one in (NODES[0], NODES[-1])]
    assert await have_passed(*later) == {True}


async def test_the_acks_of_few_nodes_do_not_wait():
    groups = AckGroups()
    groups.expect(NODES[1:] * 2)
    assert await have_passed(asyncio.create_task(groups.wait(NODES[1]))) == {True}
