"""Nodes keep their secrets while managers are partitioned, restarting or slow."""

import asyncio
import contextlib

import msgspec
import pytest

from strongroom.cluster.protocol.api import (
    docker,
    managers,
    nodes,
    rollouts,
    secrets,
    services,
    status,
)
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.simulation.cluster import MANAGERS, NODES, Cluster, simulate
from tests.harness.simulation.deliveries import LEASED, deliver_everywhere, read_delivered_files


def count_events(cluster: Cluster, event: str) -> int:
    return sum(logged.name == event for logged in cluster.events)


async def list_connected_managers(cluster: Cluster, at: str) -> set[str]:
    """Assert that all nodes are ready, and return the managers to which they are connected."""
    names = {life.serving().contents.manager_id: name for name, life in cluster.managers.items()}
    shown = [await cluster.send(nodes.inspect_node(node), at) for node in NODES]
    assert {node["state"] for node in shown} == {"ready"}
    return {names[node["manager"]] for node in shown}


async def restart_each_manager(cluster: Cluster) -> None:
    await deliver_everywhere(cluster)
    with cluster.path("n1", "pay", "card").open("rb") as held:
        for name in MANAGERS:
            await cluster.restart(name, after_s=20)
        assert held.read() == b"one"
    await cluster.send(secrets.rotate_secret("card", body=SecretBytes(b"two")), at="m3")
    await asyncio.sleep(2)
    assert read_delivered_files(cluster) == [b"two"] * len(NODES)


async def lose_minority(cluster: Cluster, fault: str = "cut_off") -> None:
    await deliver_everywhere(cluster)
    for _ in range(2):
        own = await cluster.find_manager_of("n1")
        *others, serving = (name for name in cluster.managers if name != own)
        lost = [own, *others][: len(cluster.managers) // 2]
        with cluster.path("n1", "pay", "card").open("rb") as held, contextlib.ExitStack() as faults:
            for name in lost:
                faults.enter_context(getattr(cluster, fault)(name))
            await asyncio.sleep(15)
            assert (await list_connected_managers(cluster, serving)).isdisjoint(lost)
            await asyncio.sleep(20)
            assert held.read() == b"one"
        await asyncio.sleep(7)
        assert cluster.managers[own].health() == (True, "")
        assert (await list_connected_managers(cluster, own)).isdisjoint(lost)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("fault", ["cut_off", "isolated"])
def test_nodes_reconnect_to_the_majority_of_managers_before_their_secret_files_expire(
    seed, size, fault
):
    simulate(lambda cluster: lose_minority(cluster, fault), seed, size)


def test_agent_does_not_log_the_same_connection_failure_repeatedly(seed) -> None:
    async def story(cluster: Cluster) -> None:
        for _ in range(2):
            before = count_events(cluster, "session.lost")
            await cluster.restart("m1", after_s=60)
            await asyncio.sleep(30)
            # The connection ends, and then no new one can be opened.
            assert count_events(cluster, "session.lost") - before in {1, 2}

    simulate(story, seed, managers=1, agents=1)


def test_agents_keep_session_and_files_while_there_is_no_majority(seed) -> None:
    async def story(cluster: Cluster) -> None:
        await deliver_everywhere(cluster)
        draft = ServiceDraft(name="web", references=[ReferenceDraft(source="card")], global_=True)
        await cluster.send(services.create_service(body=draft))
        await asyncio.sleep(2)
        with cluster.cut_off("m1"), cluster.cut_off("m2"):
            await asyncio.sleep(45)
            assert {cluster.path(node, "web", "card").read_bytes() for node in NODES} == {b"one"}
            assert not cluster.path("n1", "pay", "card").exists()
            assert count_events(cluster, "session.lost") == 0
        await asyncio.sleep(3)
        assert read_delivered_files(cluster) == [b"one"] * len(NODES)
        opened = count_events(cluster, "link.opened")
        await asyncio.sleep(25)
        assert await list_connected_managers(cluster, "m1")
        assert count_events(cluster, "link.opened") == opened

    simulate(story, seed)


def test_wrong_stored_status_of_a_connected_node_is_corrected(seed) -> None:
    async def story(cluster: Cluster) -> None:
        store = cluster.managers["m1"].serving().store
        node_id = (await cluster.send(nodes.inspect_node("n1")))["id"]

        async def falsify(**fields):
            stored = store.view.node_statuses.get(node_id)
            wrong = msgspec.structs.replace(stored.record, **fields)
            await store.commit(Write((Replace(stored, wrong),)))
            await asyncio.sleep(7)
            return store.view.node_statuses.get(node_id).record

        right = await falsify(state=NodeState.DOWN)
        assert right.state is NodeState.READY
        again = await falsify(manager_id="other", session_id="abandoned")
        assert again.manager_id == right.manager_id
        assert again.session_id == right.session_id
        with cluster.isolated("n1"):
            assert (await falsify(state=NodeState.DOWN)).state is NodeState.DOWN

    simulate(story, seed)


def test_manager_without_a_majority_shows_only_its_own_state(seed) -> None:
    async def story(cluster: Cluster) -> None:
        await cluster.send(services.create_service(body=ServiceDraft(name="crowd", replicas=9)))
        await asyncio.sleep(2)
        assert "crowd" in str(await cluster.send(status.read_status()))
        with cluster.cut_off("m1"):
            await asyncio.sleep(10.1)
            for request in (secrets.list_secrets(), docker.docker_info()):
                with pytest.raises(NoQuorum):
                    await cluster.send(request)
            shown = str(await cluster.send(status.read_status()))
            assert "m1 reaches no majority" in shown
            assert "crowd" not in shown
            assert len((await cluster.send(managers.list_managers()))["managers"]) == 3
            await cluster.send(docker.docker_version())
        await asyncio.sleep(1)
        await cluster.send(secrets.list_secrets())

    simulate(story, seed)


def test_cluster_with_slow_disks_serves_and_says_why_it_is_slow(seed) -> None:
    async def story(cluster: Cluster) -> None:
        await deliver_everywhere(cluster)
        opened = count_events(cluster, "link.opened")
        cluster.store.sync_s = 3.6  # a write in etcd waits for several syncs
        await cluster.send(secrets.create_secret(name="other", body=SecretBytes(b"not idle")))
        await asyncio.sleep(30)
        assert all(life.health() == (True, "") for life in cluster.managers.values())
        assert "slow disk" in str(await cluster.send(status.read_status()))
        await cluster.send(secrets.rotate_secret("card", body=SecretBytes(b"two")))
        await asyncio.sleep(25)
        assert read_delivered_files(cluster) == [b"two"] * len(NODES)
        assert count_events(cluster, "link.opened") == opened
        cluster.store.sync_s = 0.0
        await asyncio.sleep(10)
        assert "slow disk" not in str(await cluster.send(status.read_status()))

    simulate(story, seed)


def test_rolling_restart_of_managers_does_not_make_secret_files_expire(seed: int):
    simulate(restart_each_manager, seed)


@pytest.mark.parametrize("returns", [True, False])
def test_rollout_waits_for_a_node_to_fail_over_from_an_unreachable_manager(seed, returns):
    async def story(cluster):
        await cluster.send(secrets.create_secret(name="card", body=SecretBytes(b"one")))
        own = await cluster.find_manager_of("n1")
        serving = next(name for name in MANAGERS if name != own)
        with cluster.cut_off(own):
            if not returns:
                await cluster.stop_agent("n1")
            await asyncio.sleep(7)
            draft = ServiceDraft(name="pay", references=[LEASED], global_=True)
            created = await cluster.send(services.create_service(body=draft), serving)
            async with asyncio.timeout(45):
                progress = rollouts.inspect_rollout(created["rollout"], wait=5)
                while not (seen := await cluster.send(progress, serving))["done"]:
                    pass
            assert seen["reached"] == (3 if returns else 2)
            assert cluster.path("n1", "pay", "card").exists() == returns

    simulate(story, seed)
