"""A manager keeps its seal file in sync with the cluster's unlock keys, even if it is killed."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.control.operations.keys import described, unlock_key_entry
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.manager.keys.unlocking import SealFile, UnlockKeyFollower
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.cluster import CLUSTER_ID, UnlockKeyEntry
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.host.killed import kill_before_write
from tests.servers.manager.initialised_cluster import InitialisedCluster, initialise_cluster

BOB = UnlockKey.generate(SeededEntropy(16))


@pytest.fixture
async def cluster(tmp_path: Path, seed: int) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, ManualClock(), seed) as cluster:
        yield cluster


async def set_unlock_keys(store: SealedStore, *keys: UnlockKeyEntry) -> None:
    stored = store.view.cluster.rows[CLUSTER_ID]
    changed = msgspec.structs.replace(stored.record, unlock_keys=keys)
    await store.commit(Write((Replace(stored, changed),)))


def build_follower(cluster: InitialisedCluster) -> UnlockKeyFollower:
    file = SealFile(
        cluster.config.seal_file, cluster.founding.contents, cluster.seal_key, cluster.entropy
    )
    return UnlockKeyFollower(file, cluster.store, cluster.cases.manager_id)


def can_open(path: Path, key: UnlockKey) -> bool:
    try:
        open_seal_file(path, key)
    except PermissionDenied:
        return False
    return True


async def test_root_key_file_opens_with_an_added_unlock_key_but_not_with_a_removed_key(
    cluster: InitialisedCluster,
):
    path, following = cluster.config.seal_file, build_follower(cluster)
    (first,) = cluster.store.cluster.unlock_keys
    before = path.read_bytes()
    await following.sync_keys()
    assert path.read_bytes() == before
    assert described(cluster.store.view)["waiting"] == []
    await set_unlock_keys(cluster.store, first, unlock_key_entry("bob", BOB.half, 0.0, "ada"))
    assert described(cluster.store.view)["waiting"] == ["m1"]
    await following.sync_keys()
    assert can_open(path, BOB)
    assert can_open(path, cluster.unlock_key)
    await set_unlock_keys(cluster.store, unlock_key_entry("bob", BOB.half, 0.0, "ada"))
    await following.sync_keys()
    assert can_open(path, BOB)
    assert not can_open(path, cluster.unlock_key)
    assert open_seal_file(path, BOB)[0] == cluster.founding.contents


async def test_unlock_key_from_before_an_upgrade_is_listed_under_a_default_name(
    cluster: InitialisedCluster,
) -> None:
    """Release 0.1.0 had a single unlock key with no name. After an upgrade, the manager lists the
    key that unlocked it under the name `first`.
    """
    (first,) = cluster.store.cluster.unlock_keys
    await set_unlock_keys(cluster.store)
    await build_follower(cluster).sync_keys()
    (found,) = cluster.store.cluster.unlock_keys
    assert found.name == "first"
    assert found.public_key == first.public_key
    assert found.verifier == first.verifier


# --- killed between writes ---


@asynccontextmanager
async def reopen_manager(directory: Path, key: UnlockKey) -> AsyncIterator[UnlockKeyFollower]:
    """Reopen a manager's data directory with `key`, as a restarting manager does."""
    clock, entropy = ManualClock(), SeededEntropy(1)
    contents, seal_key = open_seal_file(directory / "data" / "seal", key)
    engine = await SqliteEngine.open(directory / "store.db", clock)
    wrapped = await load_wrapped_keyring(engine)
    assert wrapped is not None
    store = await SealedStore.open(
        engine,
        Keyring.unwrap(contents.root_key, wrapped),
        root_key=contents.root_key,
        manager_id=ManagerId(contents.manager_id),
        boot=os.urandom(8).hex(),
        clock=clock,
        entropy=entropy,
    )
    try:
        file = SealFile(directory / "data" / "seal", contents, seal_key, entropy)
        yield UnlockKeyFollower(file, store, ManagerId(contents.manager_id))
    finally:
        await store.close()
        await engine.close()


async def restart_and_sync(directory: Path, key: UnlockKey) -> list[str]:
    async with reopen_manager(directory, key) as following:
        await following.sync_keys()
        waiting: list[str] = described(following._store.view)["waiting"]  # type: ignore[assignment]
        return waiting


def test_manager_killed_while_its_unlock_key_is_being_replaced_can_still_be_unlocked(
    tmp_path: Path, seed: int
):
    """If a manager is killed while its unlock key is being replaced, the old or the new key must
    still work. The next start finishes the replacement.
    """
    origin = tmp_path / "origin"
    origin.mkdir()

    async def prepare() -> UnlockKey:
        async with initialise_cluster(origin, ManualClock(), seed) as cluster:
            await set_unlock_keys(cluster.store, unlock_key_entry("bob", BOB.half, 0.0, "ada"))
            return cluster.unlock_key

    old = asyncio.run(prepare())
    seen = set()
    for write in count(1):
        directory = tmp_path / f"write-{write}"
        shutil.copytree(origin, directory)
        killed = kill_before_write(write, partial(restart_and_sync, directory, old))
        seal = directory / "data" / "seal"
        valid = [key for key in (old, BOB) if can_open(seal, key)]
        assert len(valid) == 1
        seen.add(valid[0] is BOB)
        assert asyncio.run(restart_and_sync(directory, valid[0])) == []
        assert can_open(seal, BOB)
        assert not can_open(seal, old)
        if not killed:
            break
    assert write > 3
    assert seen == {False, True}
