"""The audit log says when a node was down, and a flapping node cannot flood it."""

import asyncio
from datetime import datetime

import pytest

from strongroom.cluster.control.node_outages import QUIET_S
from strongroom.cluster.protocol.api.audit import read_audit, verify_audit
from strongroom.cluster.protocol.api.nodes import remove_node
from tests.harness.simulation.cluster import Cluster, simulate

DOWN, READY = "node.down", "node.ready"


async def list_outages(cluster: Cluster, at: str = "m1") -> list[dict]:
    page = await cluster.send(read_audit(resource="node/n1"), at)
    return [entry for entry in page["entries"] if entry["action"] in {DOWN, READY}]


async def list_actions(cluster: Cluster, at: str = "m1") -> list[str]:
    return [entry["action"] for entry in await list_outages(cluster, at)]


async def interrupt(cluster: Cluster, for_s: float) -> None:
    await cluster.stop_agent("n1")
    await asyncio.sleep(for_s)
    cluster.start_agent("n1")
    await asyncio.sleep(5)


def test_loss_and_return_are_recorded_with_their_times_but_a_quick_restart_is_not(seed: int):
    async def story(cluster: Cluster) -> None:
        await interrupt(cluster, for_s=1)
        assert await list_actions(cluster) == []
        stopped_s = cluster.clock.now_s()
        await interrupt(cluster, for_s=100)
        entries = await list_outages(cluster)
        times = {e["action"]: datetime.fromisoformat(e["at"]).timestamp() for e in entries}
        assert times[DOWN] - stopped_s == pytest.approx(17, abs=3)
        assert times[READY] - stopped_s == pytest.approx(102, abs=3)
        assert len(entries) == 2
        assert (await cluster.send(verify_audit()))["whole"]

    simulate(story, seed, managers=1, agents=1)


def test_node_that_is_lost_with_its_manager_is_recorded_once_by_another_manager(seed: int):
    async def story(cluster: Cluster) -> None:
        dead = await cluster.find_manager_of("n1")
        dead_id = cluster.managers[dead].serving().contents.manager_id
        await cluster.stop_agent("n1")
        await cluster.stop_manager(dead)
        await asyncio.sleep(120)
        (entry,) = await list_outages(cluster, at="m2" if dead == "m1" else "m1")
        assert entry["action"] == DOWN
        assert dead_id not in entry["caller"]

    simulate(story, seed, agents=1)


@pytest.mark.parametrize("last_outage_s", [30, QUIET_S + 30])
def test_flapping_node_counts_as_down_until_it_has_settled(seed: int, last_outage_s: float):
    async def story(cluster: Cluster) -> None:
        for _ in range(9):
            await interrupt(cluster, for_s=30)
        assert await list_actions(cluster) == [DOWN, READY, DOWN, READY, DOWN]
        await interrupt(cluster, for_s=last_outage_s)
        await asyncio.sleep(QUIET_S + 30 - last_outage_s)
        (settled,) = (await list_outages(cluster))[5:]
        assert settled["action"] == READY
        assert "7 more outages" in settled["detail"]
        await interrupt(cluster, for_s=30)
        assert (await list_actions(cluster))[6:] == [DOWN, READY]

    simulate(story, seed, managers=1, agents=1)


def test_end_of_a_removed_node_is_not_taken_for_the_loss_of_its_successor(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        await cluster.send(remove_node("n1"))
        await cluster.stop_agent("n1")
        await cluster.add_node("n1")
        await asyncio.sleep(60)
        assert await list_actions(cluster) == []

    simulate(story, seed, managers=1, agents=1)
