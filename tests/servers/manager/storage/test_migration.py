"""Migration from SQLite to etcd: restarts, failures, and an interruption at every step."""

import asyncio
import contextlib
import socket
import sqlite3
from dataclasses import replace

import msgspec
import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.engine.sqlite_file import tombstone_of
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.manager.storage.engine_start import (
    MEMBER_DIR,
    SQLITE_FILE,
    engine_kind,
    has_member_log,
)
from strongroom.cluster.manager.storage.migration import IMPORT_MARK, Tombstone, clean_up_migration
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import MigrateRequest, UnlockRequest
from strongroom.cluster.protocol.errors import Conflict, IntegrityError, Unavailable, WrongEngine
from tests.servers.manager.migrating import PATIENCE_S, config, founded, held, lifecycle, migrate

__all__ = ["config"]  # fixtures


async def unlocked(life: Lifecycle, key: str) -> None:
    async with asyncio.timeout(PATIENCE_S):
        async for _ in life.unlock(UnlockRequest(unlock_key=key)):
            pass


async def test_store_moves_and_stays_on_etcd_after_a_restart(config: Config) -> None:
    async with founded(config) as (life, key):
        before = life.serving().store.incarnation
        said = await migrate(life)
        assert said[0] == "stopping the listeners"
        assert any(step.startswith("copied ") for step in said)
        assert life.state is State.SERVING
        assert held(life) == ("etcd", b"kept")
        after = life.serving().store.incarnation
        assert after.counter > before.counter
        assert after.unique != before.unique
        assert life.health() == (True, "")
        with pytest.raises(WrongEngine):
            await migrate(life)
    assert tombstone_of(config.engine_dir / SQLITE_FILE) is not None
    async with lifecycle(config) as life:
        await unlocked(life, key)
        assert held(life) == ("etcd", b"kept")
        assert life.serving().store.incarnation == after
        assert life.serving().store.view.faults == ()


async def test_interruption_at_every_step_leaves_one_whole_store(config: Config) -> None:
    """The process ends after each step in turn, without cleaning up."""
    async with founded(config) as (life, key):
        pass
    step = 0
    kinds: list[str] = []
    while not kinds or kinds[-1] == "sqlite":
        async with lifecycle(config) as life:
            await unlocked(life, key)
            assert held(life)[1] == b"kept"
            said: list[str] = []
            steps = life.migrate(MigrateRequest(to="etcd"))
            async for one in steps:
                said.append(one.get("step", ""))
                if len(said) > step:
                    break
            await _die(life)
        kind = engine_kind(config)
        if kind == "sqlite" and said[-1] not in {"stopping the listeners", "starting etcd"}:
            assert (config.engine_dir / IMPORT_MARK).exists(), said
        kinds.append(kind)
        step += 1
    assert kinds.count("sqlite") >= 4
    async with lifecycle(config) as life:
        await unlocked(life, key)
        assert held(life) == ("etcd", b"kept")
        assert not (config.engine_dir / IMPORT_MARK).exists()


async def _die(life: Lifecycle) -> None:
    """Stop the migration without cleaning up: the imported data stay."""
    await life._changes.background.stop()


async def test_unwritable_directory_leaves_sqlite_serving(config: Config) -> None:
    async with founded(config) as (life, _):
        (config.engine_dir / MEMBER_DIR).touch()  # not a directory
        with pytest.raises(Unavailable, match="see the manager's log"):
            await migrate(life)
        assert held(life) == ("sqlite", b"kept")
        assert life.health() == (True, "")


async def test_failed_migration_leaves_sqlite_serving(config: Config) -> None:
    """etcd cannot listen; the manager continues as before."""
    async with founded(config) as (life, _):
        with (
            _taken(config.peer_listen),
            pytest.raises(Unavailable, match="ends at every start"),
        ):
            await migrate(life)
        assert life.state is State.SERVING
        assert held(life) == ("sqlite", b"kept")
        assert life.health() == (True, "")
        assert not (config.engine_dir / IMPORT_MARK).exists()
        assert not has_member_log(config)
        assert (await migrate(life))[-1] == ""
        assert held(life) == ("etcd", b"kept")


def _taken(address: Address) -> socket.socket:
    taken = socket.socket()
    taken.bind((address.host, address.port))
    taken.listen()
    return taken


async def test_missing_etcd_is_reported_before_anything_stops(config: Config) -> None:
    none = replace(config, etcd=config.data_dir / "no-etcd")
    async with founded(none) as (life, _):
        serving = life.serving()
        with pytest.raises(Unavailable, match="no etcd program"):
            await migrate(life)
        assert life.serving() is serving


@pytest.mark.threat("T-51")
async def test_other_data_than_the_tombstone_names_are_not_served(config: Config) -> None:
    async with founded(config) as (life, key):
        await migrate(life)
    path = config.engine_dir / SQLITE_FILE
    other = msgspec.structs.replace(
        msgspec.json.decode(tombstone_of(path) or "", type=Tombstone), engine_cluster="f00"
    )
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute("UPDATE tombstone SET text = ?", (msgspec.json.encode(other).decode(),))
    async with lifecycle(config) as life:
        with pytest.raises(IntegrityError, match="not those that the store was migrated to"):
            await unlocked(life, key)


def test_data_of_both_engines_without_a_migration_are_refused(config: Config) -> None:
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
