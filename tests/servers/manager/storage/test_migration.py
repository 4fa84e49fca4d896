"""Migration from SQLite to etcd: restarts, failures, and an interruption at every step."""

import asyncio
import contextlib
import socket
import sqlite3
from dataclasses import replace

import msgspec
import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.sqlite_file import tombstone_of
from strongroom.cluster.manager import lifecycle
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.manager.storage.engine_start import (
    MEMBER_DIR,
    SQLITE_FILE,
    StartedEngine,
    engine_kind,
    has_member_log,
)
from strongroom.cluster.manager.storage.migration import IMPORT_MARK, Tombstone, clean_up_migration
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import MigrateRequest, UnlockRequest
from strongroom.cluster.protocol.errors import (
    Conflict,
    IntegrityError,
    NoQuorum,
    OutcomeUnknown,
    Unavailable,
    WrongEngine,
)
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.migrating import (
    TIMEOUT_S,
    config,
    init_on_sqlite,
    migrate,
    read_engine_and_value,
)

__all__ = ["config"]  # fixtures


async def unlock_manager(manager: Lifecycle, key: str) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        async for _ in manager.unlock(UnlockRequest(unlock_key=key)):
            pass


async def test_store_migrates_from_sqlite_to_etcd_and_still_uses_etcd_after_a_restart(
    config: Config,
):
    async with init_on_sqlite(config) as (manager, key):
        before = manager.serving().store.incarnation
        messages = await migrate(manager)
        assert messages[0] == "stopping the listeners"
        assert any(step.startswith("copied ") for step in messages)
        assert manager.state is State.SERVING
        assert read_engine_and_value(manager) == ("etcd", b"kept")
        after = manager.serving().store.incarnation
        assert after.counter > before.counter
        assert after.unique != before.unique
        assert manager.health() == (True, "")
        with pytest.raises(WrongEngine):
            await migrate(manager)
    assert tombstone_of(config.engine_dir / SQLITE_FILE) is not None
    async with run_manager(config) as manager:
        await unlock_manager(manager, key)
        assert read_engine_and_value(manager) == ("etcd", b"kept")
        assert manager.serving().store.incarnation == after
        assert manager.serving().store.view.faults == ()


async def test_migration_interrupted_at_any_step_leaves_one_complete_store(config: Config) -> None:
    """The test crashes a manager after each step of a migration from SQLite to etcd. After every
    restart, the manager must still find its secret in one of the two.
    """
    async with init_on_sqlite(config) as (manager, key):
        pass
    step = 0
    kinds: list[str] = []
    while not kinds or kinds[-1] == "sqlite":
        async with run_manager(config) as manager:
            await unlock_manager(manager, key)
            assert read_engine_and_value(manager)[1] == b"kept"
            messages: list[str] = []
            steps = manager.migrate(MigrateRequest(to="etcd"))
            async for progress in steps:
                messages.append(progress.get("step", ""))
                if len(messages) > step:
                    break
            await _abort_migration(manager)
        kind = engine_kind(config)
        if kind == "sqlite" and messages[-1] not in {"stopping the listeners", "starting etcd"}:
            assert (config.engine_dir / IMPORT_MARK).exists(), messages
        kinds.append(kind)
        step += 1
    assert kinds.count("sqlite") >= 4
    async with run_manager(config) as manager:
        await unlock_manager(manager, key)
        assert read_engine_and_value(manager) == ("etcd", b"kept")
        assert not (config.engine_dir / IMPORT_MARK).exists()


async def test_manager_waits_for_an_etcd_that_dies_just_after_the_switch(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    check = lifecycle.check_migrated_to

    async def check_after_death(config: Config, started: StartedEngine) -> None:
        etcd = started.member._child
        etcd.kill()
        await etcd.wait()
        await check(config, started)

    async with init_on_sqlite(config) as (manager, _):
        monkeypatch.setattr(lifecycle, "check_migrated_to", check_after_death)
        await migrate(manager)
        assert read_engine_and_value(manager) == ("etcd", b"kept")


@pytest.mark.parametrize("failure", [NoQuorum, OutcomeUnknown])
async def test_migration_whose_etcd_stops_responding_can_be_repeated_as_advised(
    config: Config, monkeypatch: pytest.MonkeyPatch, failure: type[Unavailable]
) -> None:
    async def fail(*_arguments: object) -> None:
        raise failure

    async with init_on_sqlite(config) as (manager, _):
        with monkeypatch.context() as patches:
            patches.setattr(EtcdEngine, "transact", fail)
            with pytest.raises(Unavailable, match="run the same command again"):
                await migrate(manager)
        await migrate(manager)
        assert read_engine_and_value(manager) == ("etcd", b"kept")


async def _abort_migration(manager: Lifecycle) -> None:
    """Stop a migration from SQLite to etcd as a crash would, leaving the copied data behind."""
    await manager._changes.background.stop()


async def test_manager_keeps_serving_from_sqlite_if_migration_cannot_write_its_directory(
    config: Config,
):
    async with init_on_sqlite(config) as (manager, _):
        (config.engine_dir / MEMBER_DIR).touch()  # not a directory
        with pytest.raises(Unavailable, match="see the manager's log"):
            await migrate(manager)
        assert read_engine_and_value(manager) == ("sqlite", b"kept")
        assert manager.health() == (True, "")


async def test_failed_migration_leaves_sqlite_serving(config: Config) -> None:
    """The test makes a migration from SQLite to etcd fail by occupying etcd's port. The manager
    must keep serving from SQLite, and a second attempt must succeed once the port is free.
    """
    async with init_on_sqlite(config) as (manager, _):
        with (
            _occupy_port(config.peer_listen),
            pytest.raises(Unavailable, match="ends at every start"),
        ):
            await migrate(manager)
        assert manager.state is State.SERVING
        assert read_engine_and_value(manager) == ("sqlite", b"kept")
        assert manager.health() == (True, "")
        assert not (config.engine_dir / IMPORT_MARK).exists()
        assert not has_member_log(config)
        assert (await migrate(manager))[-1] == ""
        assert read_engine_and_value(manager) == ("etcd", b"kept")


def _occupy_port(address: Address) -> socket.socket:
    taken = socket.socket()
    taken.bind((address.host, address.port))
    taken.listen()
    return taken


async def test_missing_etcd_is_reported_before_migration_interrupts_the_manager(config: Config):
    none = replace(config, etcd=config.data_dir / "no-etcd")
    async with init_on_sqlite(none) as (manager, _):
        serving = manager.serving()
        with pytest.raises(Unavailable, match="no etcd program"):
            await migrate(manager)
        assert manager.serving() is serving


@pytest.mark.threat("T-51")
async def test_unlock_refuses_an_etcd_cluster_other_than_the_one_the_store_migrated_to(
    config: Config,
):
    async with init_on_sqlite(config) as (manager, key):
        await migrate(manager)
    path = config.engine_dir / SQLITE_FILE
    other = msgspec.structs.replace(
        msgspec.json.decode(tombstone_of(path) or "", type=Tombstone), engine_cluster="f00"
    )
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute("UPDATE tombstone SET text = ?", (msgspec.json.encode(other).decode(),))
    async with run_manager(config) as manager:
        with pytest.raises(IntegrityError, match="not those that the store was migrated to"):
            await unlock_manager(manager, key)


def test_etcd_data_beside_a_sqlite_store_is_deleted_only_if_left_by_an_aborted_migration(
    config: Config,
):
    config.engine_dir.mkdir()
    (config.engine_dir / SQLITE_FILE).touch()
    clean_up_migration(config)
    log = config.engine_dir / "member" / "member" / "wal"
    log.mkdir(parents=True)
    (log / "0.wal").touch()
    with pytest.raises(Conflict):
        clean_up_migration(config)
    assert has_member_log(config)
    (config.engine_dir / IMPORT_MARK).touch()
    clean_up_migration(config)
    assert not has_member_log(config)
