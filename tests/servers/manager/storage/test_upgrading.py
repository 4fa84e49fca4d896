"""A manager upgrades an older store by itself, whatever interrupts it."""

import asyncio
import contextlib
import itertools
import shutil
from dataclasses import replace
from functools import partial

import pytest

from strongroom.cluster.control.rules.rights import waiting_rights
from strongroom.cluster.engine import etcd_member, interface
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.manager.storage.engine_start import Engines, start_engine, wait_for_engine
from strongroom.cluster.protocol.api.admin import UnlockRequest
from strongroom.cluster.protocol.errors import StorageFull
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.members import Level, TeamRecord
from strongroom.cluster.store.start_check import summarize_chains
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.old_records import lower_format, park_rights
from tests.harness.host.killed import kill_before_write
from tests.harness.servers.etcd_cluster import require_etcd
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    KNOWN,
    build_request,
    config,
    read_values,
    restore,
    upload_backup,
)
from tests.servers.manager.two_managers import YES, two

__all__ = ["config", "two"]  # fixtures

KEY = UnlockRequest(unlock_key=KNOWN["unlock_key"])
QUOTA_BYTES = 4 << 20


async def unlock(manager, key=KEY):
    async for _ in manager.unlock(key):
        pass


def list_contents(manager):
    return read_values(manager), waiting_rights.list_all(manager.serving().store.view)


async def make_store_old(manager, engine="sqlite"):
    """Give a new manager a store of format 2, with more parked rights than one write converts."""
    await upload_backup(manager)
    await restore(manager, build_request(engine))
    store = manager.serving().store
    teams = (
        TeamRecord(
            id=f"t{number}", members={}, groups={}, grants={}, created_at=0.0,
            waiting_groups={"dev": Level.USE},
        )
        for number in range(55)
    )  # fmt: skip
    await store.commit(Write(tuple(map(Create, teams))))
    contents = list_contents(manager)
    await park_rights(store)
    await lower_format(store, 2)
    assert list_contents(manager) != contents
    return contents


async def assert_upgraded(manager, contents):
    store = manager.serving().store
    assert (await load_wrapped_keyring(store.engine))[0] == NEWEST_FORMAT
    assert list_contents(manager) == contents
    assert store.view.faults == ()
    assert (await summarize_chains(store)).wrong == []


def test_kill_before_any_write_of_an_upgrade_loses_nothing(config, tmp_path):
    async def prepare():
        async with run_manager(config) as manager:
            return await make_store_old(manager)

    async def start(copy, contents=None):
        async with run_manager(copy) as manager:
            await unlock(manager)
            if contents is not None:
                await assert_upgraded(manager, contents)

    contents = asyncio.run(prepare())
    for write in itertools.count(1):
        copy = replace(config, data_dir=shutil.copytree(config.data_dir, tmp_path / str(write)))
        was_killed = kill_before_write(write, partial(start, copy), writes=())
        asyncio.run(start(copy, contents))
        if not was_killed:
            break
    assert write > 4, "the format, two batches of teams, and the keys"


async def fill_with_history(engine):
    """Overwrite a few keys until the engine refuses even the smallest write."""
    for size in (200_000, 3_000, 100):
        with contextlib.suppress(StorageFull):
            while True:
                put = interface.Put(b"filler-%d" % size, bytes(size))
                await engine.transact(Entropy().token(interface.REQUEST_ID_SIZE), (), (put,))


@pytest.fixture
def small_quota(monkeypatch):
    monkeypatch.setattr(SqliteEngine, "open", partial(SqliteEngine.open, quota_bytes=QUOTA_BYTES))
    monkeypatch.setattr(
        etcd_member, "MemberSettings", partial(etcd_member.MemberSettings, quota_bytes=QUOTA_BYTES)
    )


async def start_full_engine(*arguments):
    started = await start_engine(*arguments)
    await wait_for_engine(started)
    await fill_with_history(started.engine)
    return started


@pytest.mark.usefixtures("small_quota")
@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
async def test_full_store_refuses_the_upgrade_with_its_reason_until_it_is_freed(config, engine):
    config = replace(config, etcd=require_etcd())
    async with run_manager(config) as manager:
        contents = await make_store_old(manager, engine)
    manager = Lifecycle(config, Clock(), Entropy(), Engines(start_full_engine))
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(manager.stop)
        for _ in range(2):
            with pytest.raises(StorageFull, match=r"cannot be upgraded.*store recover-space"):
                await unlock(manager)
        status = await manager.status()
        assert status["state"] == State.STARTING
        assert "is full" in status["not_upgraded_because"]
        await manager.recover_space()
        await unlock(manager)
        await assert_upgraded(manager, contents)
        assert "not_upgraded_because" not in await manager.status()


async def test_manager_that_cannot_announce_itself_in_a_full_store_says_so(small_quota, two):
    """Otherwise it would wait for ever for a majority of upgraded managers."""
    key = UnlockRequest(unlock_key=two.key)
    other = await two.start_lost()
    try:
        async with run_manager(two.survivor) as manager:
            await unlock(manager, key)
            await lower_format(manager.serving().store, NEWEST_FORMAT - 1)
            await fill_with_history(manager.engine().engine)
        async with run_manager(two.survivor) as manager:
            with pytest.raises(StorageFull, match="cannot be upgraded"):
                await unlock(manager, key)
    finally:
        await other.stop()


async def test_quorum_recovery_raises_the_format(two):
    key = UnlockRequest(unlock_key=two.key)
    lost = await two.start_lost()
    try:
        async with run_manager(two.survivor) as manager:
            await unlock(manager, key)
            await lower_format(manager.serving().store, NEWEST_FORMAT - 1)
    finally:
        await lost.stop()
    async with run_manager(two.survivor) as manager:
        async for step in manager.unlock(key):
            if step["step"].startswith("waiting for quorum"):
                break
        async for _ in manager.recover_quorum(YES):
            pass
        store = manager.serving().store
        assert (await load_wrapped_keyring(store.engine))[0] == NEWEST_FORMAT
        assert store.open_value("s", 1).reveal() == b"kept"
