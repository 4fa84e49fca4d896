"""The audit log says which key unlocked a manager, and no unlock waits for that entry."""

import asyncio
from datetime import datetime

import pytest

from strongroom.cluster.control.operations.keys import UnlockKeys
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.keys.unlocking import KeySource
from strongroom.cluster.protocol.api.audit import read_audit
from strongroom.cluster.protocol.errors import StorageFull
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.simulation.cluster import Cluster, simulate


async def list_unlocks(cluster: Cluster, resource: str) -> list[dict]:
    await asyncio.sleep(10)
    page = await cluster.send(read_audit(action="manager.unlock", resource=resource))
    return [
        {**entry, **{change["setting"]: change["new"] for change in entry["changes"]}}
        for entry in page["entries"]
    ]


def create_context() -> RequestContext:
    return RequestContext(Principal(None, "ada", Role.ADMIN), Entropy().id(), "")


async def add_key(cluster: Cluster, name: str) -> UnlockKey:
    key = UnlockKey.generate(Entropy())
    keys = UnlockKeys(cluster.managers["m1"].serving().cases.requests)
    await keys.add(create_context(), name, key.for_cluster())
    await asyncio.sleep(10)
    return key


def test_each_unlock_and_join_is_recorded_once_with_its_key_and_source(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        key = await add_key(cluster, "bob")
        await cluster.stop_manager("m2")
        cluster.start_manager("m2")
        await cluster.managers["m2"].unlock_with(key, KeySource.FILE)
        await cluster.unlock("m2")  # only checks the first key
        joined, unlocked = await list_unlocks(cluster, "manager/m2")
        assert joined["unlock-key"].startswith("first:")
        assert (joined["caller"], joined["key-source"]) == ("local-root", "operator")
        assert (unlocked["unlock-key"], unlocked["key-source"]) == (f"bob:{key.half.id}", "file")
        assert unlocked["caller"] == str(cluster.managers["m2"].serving().contents.identity)
        assert await list_unlocks(cluster, "unlock-key/bob") == [unlocked]

    simulate(story, seed, agents=0)


def test_unlock_without_a_majority_is_recorded_later_with_its_own_time(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        for name in ("m1", "m2", "m3"):
            await cluster.stop_manager(name)
            cluster.start_manager(name)
        unlocked_s, unlocking = cluster.clock.now_s(), asyncio.create_task(cluster.unlock("m1"))
        await asyncio.sleep(300)
        await cluster.unlock("m2")
        await unlocking
        (entry,) = await list_unlocks(cluster, "manager/m1")
        assert datetime.fromisoformat(entry["at"]).timestamp() == pytest.approx(unlocked_s, abs=5)

    simulate(story, seed, agents=0)


def test_unlock_with_a_key_that_was_removed_meanwhile_names_that_key(seed: int) -> None:
    async def story(cluster: Cluster) -> None:
        await add_key(cluster, "bob")
        await cluster.stop_manager("m3")
        keys = UnlockKeys(cluster.managers["m1"].serving().cases.requests)
        await keys.remove(create_context(), "first")
        cluster.start_manager("m3")
        await cluster.unlock("m3")
        *_, entry = await list_unlocks(cluster, "manager/m3")
        assert entry["unlock-key"].startswith("first:")
        assert "no longer" in entry["detail"]

    simulate(story, seed, agents=0)


def test_unlock_ends_while_the_store_refuses_its_entry(seed: int, monkeypatch) -> None:
    commit = SealedStore.commit

    async def refuse_the_entry(store, write):
        if any(entry.action == "manager.unlock" for entry in write.audit):
            raise StorageFull
        return await commit(store, write)

    async def story(cluster: Cluster) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(SealedStore, "commit", refuse_the_entry)
            await cluster.restart("m1", after_s=0)
            assert await list_unlocks(cluster, "manager/m1") == []
        assert len(await list_unlocks(cluster, "manager/m1")) == 1

    simulate(story, seed, managers=1, agents=0)
