"""An upgraded manager raises the store's format only when that stops no older manager.

An older manager is played by an etcd member that announces the previous format.
`tests/processes/release` has the real one.
"""

import asyncio

import pytest

from strongroom.cluster.control.operations.keys import RootKey, UnlockKeys
from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.duties import DUTY_TTL_S
from strongroom.cluster.manager.reporting.damage import DAMAGED_PREFIX
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.api import secrets, status
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.key_epochs import KEYRING_KEY
from strongroom.cluster.store.records.members import NodeState
from tests.harness.components.old_records import lower_format
from tests.harness.simulation.cluster import MANAGERS, NODES, Cluster, simulate
from tests.harness.simulation.deliveries import deliver_everywhere, read_delivered_files

PREVIOUS = NEWEST_FORMAT - 1


class OlderCluster:
    """A simulated cluster whose store has the previous format, and whose managers are stopped."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.ids = {
            name: life.serving().contents.manager_id for name, life in cluster.managers.items()
        }
        self.records = {}

    @classmethod
    async def create(cls, cluster: Cluster, *running: str) -> OlderCluster:
        older = cls(cluster)
        await lower_format(cluster.managers["m1"].serving().store, PREVIOUS)
        for name in cluster.managers:
            await cluster.stop_manager(name)
        await asyncio.sleep(2 * DUTY_TTL_S)
        for name in running:
            older.start_member(name)
        for name in running if len(running) > 1 else ():
            await older.announce(name)
        return older

    @property
    def stored_format(self) -> int:
        return self.cluster.store.entries[KEYRING_KEY].value[0]

    def start_member(self, name: str) -> None:
        self.cluster.store.start(name, self.cluster.managers[name].config.peer_address)

    async def announce(self, name: str) -> None:
        self.records[name] = await self.cluster.engine(name).campaign(
            ALIVE_PREFIX + self.ids[name], f"{self.ids[name]} {PREVIOUS}", DUTY_TTL_S
        )

    async def stop_older(self, name: str) -> None:
        await self.cluster.engine(name).close()

    async def start_upgraded(self, name: str) -> None:
        self.cluster.start_manager(name)
        await self.cluster.unlock(name)

    async def upgrade(self, name: str) -> None:
        await self.stop_older(name)
        await self.start_upgraded(name)

    async def read_status(self, name: str) -> tuple[str, str]:
        local = await self.cluster.managers[name].status()
        return local["state"], local["step"]


def test_format_is_raised_only_after_the_last_older_manager_has_stopped(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        await deliver_everywhere(cluster)
        older = await OlderCluster.create(cluster, *MANAGERS)
        for name, left in (("m1", "m2, m3"), ("m2", "m3")):
            await older.upgrade(name)
            assert await older.read_status(name) == (
                State.WAITING,
                f"waiting for the upgrade of {left}; the next manager may be upgraded",
            )
            await cluster.unlock(name)  # a second time
            await asyncio.sleep(60)
            assert older.stored_format == PREVIOUS
        await older.stop_older("m3")
        await asyncio.sleep(10)
        assert older.stored_format == NEWEST_FORMAT
        for name in ("m1", "m2"):
            await cluster.send(secrets.rotate_secret("card", body=SecretBytes(name.encode())), name)
        await asyncio.sleep(60)
        assert read_delivered_files(cluster) == [b"m2"] * len(NODES)

    simulate(story, seed)


def test_one_upgraded_manager_does_not_raise_the_format_while_the_older_ones_start(
    seed: int,
) -> None:
    """After a power cut, their etcd members vote before they have announced anything."""

    async def story(cluster: Cluster) -> None:
        older = await OlderCluster.create(cluster, "m2")
        unlocking = asyncio.create_task(older.start_upgraded("m1"))
        await asyncio.sleep(60)
        assert older.stored_format == PREVIOUS
        assert not unlocking.done()
        await older.announce("m2")
        await unlocking
        state, step = await older.read_status("m1")
        assert state == State.WAITING
        assert "only 2 of 3 managers run" in step
        assert "may be upgraded" not in step

    simulate(story, seed, agents=0)


def test_older_manager_that_loses_its_liveness_record_for_a_moment_is_not_locked_out(
    seed: int,
) -> None:
    async def story(cluster: Cluster) -> None:
        older = await OlderCluster.create(cluster, *MANAGERS)
        await older.upgrade("m1")
        await older.upgrade("m2")
        await older.records["m3"].resign()
        await asyncio.sleep(1.2)
        await older.announce("m3")
        await asyncio.sleep(30)
        assert older.stored_format == PREVIOUS

    simulate(story, seed, agents=0)


def test_unlock_waits_until_the_manager_serves_if_the_last_older_one_has_just_stopped(
    seed: int,
) -> None:
    """Its liveness record outlasts it, but nobody serves, so nobody may be told to go on."""

    async def story(cluster: Cluster) -> None:
        older = await OlderCluster.create(cluster, *MANAGERS)
        await older.upgrade("m1")
        await older.stop_older("m3")
        await older.upgrade("m2")
        assert cluster.managers["m2"].state is State.SERVING

    simulate(story, seed, agents=0)


def test_waiting_manager_without_a_quorum_does_not_invite_the_next_upgrade(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        older = await OlderCluster.create(cluster, *MANAGERS)
        await older.upgrade("m1")
        with cluster.cut_off("m1"):
            await asyncio.sleep(30)
            assert (await older.read_status("m1"))[0] == State.STARTING
            assert older.stored_format == PREVIOUS
        await asyncio.sleep(30)
        assert (await older.read_status("m1"))[0] == State.WAITING

    simulate(story, seed, agents=0)


def test_waiting_manager_stays_waiting_while_another_one_is_upgraded(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        older = await OlderCluster.create(cluster, *MANAGERS)
        await older.upgrade("m1")
        await older.stop_older("m2")
        for _ in range(20):
            await asyncio.sleep(1)
            assert cluster.managers["m1"].state is State.WAITING
        assert "only 2 of 3" in (await older.read_status("m1"))[1]

    simulate(story, seed, agents=0)


async def pose_as_older(cluster: Cluster, *names: str) -> None:
    """Let these managers announce the previous format, while they go on serving."""
    for name in names:
        manager_id = cluster.managers[name].serving().contents.manager_id
        await cluster.engine(name).campaign(
            ALIVE_PREFIX + manager_id, f"{manager_id} {PREVIOUS}", DUTY_TTL_S, take_over=True
        )


def test_waiting_manager_follows_changes_of_the_unlock_keys_and_the_root_key(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        serving = cluster.managers["m2"].serving()
        await lower_format(serving.store, PREVIOUS)
        await pose_as_older(cluster, "m2", "m3")
        await cluster.restart("m1", after_s=0)
        new, old_root_key = UnlockKey.generate(Entropy()), serving.store.root_key
        keys = UnlockKeys(serving.cases.requests)
        await keys.add(create_context(), "new", new.for_cluster())
        await asyncio.sleep(10)
        await keys.remove(create_context(), "first")
        await RootKey(serving.cases.requests).rotate(create_context(), again=True)
        await asyncio.sleep(60)
        assert cluster.managers["m1"].state is State.WAITING
        contents, _ = open_seal_file(cluster.managers["m1"].config.seal_file, new)
        assert contents.root_key == serving.store.root_key != old_root_key
        with pytest.raises(PermissionDenied):
            await cluster.unlock("m1")  # with the first key

    def create_context() -> RequestContext:
        return RequestContext(Principal(None, "ada", Role.ADMIN), Entropy().id(), "")

    simulate(story, seed, agents=0)


def test_status_names_an_older_manager_that_has_outlived_the_raise_and_reports_no_damage(
    seed: int,
) -> None:
    async def story(cluster: Cluster) -> None:
        await pose_as_older(cluster, "m3")
        manager_id = cluster.managers["m3"].serving().contents.manager_id
        await cluster.engine("m3").campaign(DAMAGED_PREFIX + manager_id, manager_id, DUTY_TTL_S)
        shown = await cluster.send(status.read_status())
        (problem,) = (each for each in shown["findings"] if each["level"] == "unhealthy")
        assert problem["code"] == Code.MANAGER_TOO_OLD
        assert "m3" in problem["why"]
        assert [each["state"] == "ready" for each in shown["managers"]] == [True, True, False]

    simulate(story, seed, agents=0)


def test_node_that_died_with_its_managers_restart_is_marked_down_while_that_one_waits(
    seed: int,
) -> None:
    """The older managers leave that node to its manager, which they see running."""

    async def story(cluster: Cluster) -> None:
        own = await cluster.find_manager_of("n1")
        other = next(name for name in MANAGERS if name != own)
        watcher = cluster.managers[other].serving()
        await lower_format(watcher.store, PREVIOUS)
        await pose_as_older(cluster, *sorted(set(MANAGERS) - {own}))
        with cluster.isolated("n1"):
            await cluster.restart(own, after_s=0)
            await asyncio.sleep(60)
            assert cluster.managers[own].state is State.WAITING
            (stored,) = watcher.store.view.node_statuses.values()
            assert stored.record.state is NodeState.DOWN

    simulate(story, seed, agents=1)
