"""A new root key replaces the old one on every manager, whoever is away or killed meanwhile."""

import asyncio
import shutil
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from operator import itemgetter
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.backup.creating import Base
from strongroom.cluster.backup.reading import OpenBackup, digest_of, read_cover
from strongroom.cluster.control.operations.keys import UnlockKeys
from strongroom.cluster.control.policy import Role
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.manager.membership.admission import JOIN_PURPOSE
from strongroom.cluster.manager.storage.engine_start import open_keyring
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.protocol.ids import ManagerId, Revision
from strongroom.cluster.seal.aead import hpke_keypair, hpke_open
from strongroom.cluster.seal.unlock import UnlockKey, create_seal_file, open_seal_file
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write
from strongroom.cluster.store.view import ViewChange
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.host.killed import killed_before
from tests.harness.network.ports import free_ports
from tests.servers.manager.admitting import admission, request_of
from tests.servers.manager.founded import TRUST_DOMAIN, Founded, config_in, founded_cluster
from tests.servers.manager.restoring import PATIENCE_S, lifecycle, request, restore, send, values_in
from tests.servers.manager.root_keys import Manager, settle
from tests.unit.backup.lab import ADA, BackupLab, operator, verified

DROPPING = 3
"""The last step of a rotation."""


@asynccontextmanager
async def started(engine: Engine, seal: Path, key: UnlockKey, boot: str) -> AsyncIterator[Manager]:
    """Start a manager from its seal file."""
    clock, entropy = ManualClock(), SeededEntropy(int.from_bytes(boot.encode()))
    contents, _ = open_seal_file(seal, key)
    wrapped = await load_wrapped_keyring(engine)
    assert wrapped is not None
    keyring, contents = open_keyring(contents, wrapped)
    manager_id = ManagerId(contents.manager_id)
    store = await SealedStore.open(
        engine,
        keyring,
        root_key=contents.root_key,
        next_root_key=contents.next_root_key,
        manager_id=manager_id,
        boot=boot,
        clock=clock,
        entropy=entropy,
    )
    cases = UseCases.build(store, TRUST_DOMAIN, manager_id, clock, entropy, admits_managers=True)
    try:
        yield Manager.of(seal, key, store, cases)
    finally:
        await store.close()


@pytest.fixture
async def founded(tmp_path: Path, seed: int) -> AsyncIterator[Founded]:
    async with founded_cluster(tmp_path, ManualClock(), seed) as founded:
        yield founded


async def add_manager(
    founded: Founded, directory: Path, name: str, state: ManagerState = ManagerState.ACTIVE
) -> Path:
    """Record another manager, and return its seal file."""
    record = ManagerRecord(
        id=name, name=name, state=state, api_address="", join_address="",
        joined_at=0.0,
    )  # fmt: skip
    await founded.store.commit(Write((Create(record),)))
    contents = replace(founded.founding.contents, manager_id=name)
    (directory / name).mkdir()
    seal = directory / name / "seal"
    create_seal_file(seal, founded.unlock_key, contents, founded.entropy)
    return seal


def assert_replaced(manager: Manager, key: UnlockKey) -> None:
    """The seal file has the root key that opens the store, and no other; old epochs are gone."""
    contents, _ = open_seal_file(manager.seal, key)
    assert contents.root_key == manager.store.root_key
    assert not contents.next_root_key
    assert manager.store.view.faults == ()
    assert list(manager.store.keyring.epochs) == [manager.store.keyring.current]


async def test_every_manager_gets_the_new_key_before_it_is_used(
    founded: Founded, tmp_path: Path
) -> None:
    """One that is away is waited for. Exports and backups of before, and of meanwhile, open as they
    did; a manager joins with the new key."""
    lab = BackupLab(founded, tmp_path)
    engine, key = founded.started.engine, founded.unlock_key
    old = founded.founding.contents.root_key
    await lab.add_secret("before")
    first = Manager.of(founded.config.seal_file, key, founded.store, founded.cases)
    await founded.cases.keys.rotate(lab.context())
    await first.audit.look()
    (old_export,) = (first.seal.parent / "audit").iterdir()
    old_backup = await lab.create("old.backup")
    seals = [await add_manager(founded, tmp_path, name) for name in ("m2", "m3")]

    answer = await founded.cases.root_key.rotate(lab.context(), again=False)
    assert answer.body["started"] is True
    async with started(engine, seals[0], key, "b2") as second:
        await settle(first, second)
        assert itemgetter("replaced_at", "step", "steps", "waiting")(await first.rotation()) == (
            None, 1, 3, ["m3"],
        )  # fmt: skip
        assert founded.store.root_key == old
        joining = hpke_keypair()
        asked = await request_of(founded, joining.public_key)
        with pytest.raises(Conflict, match="join again"):
            await admission(founded).admit(asked, "127.0.0.2")
        meanwhile = await lab.create("meanwhile.backup")
        answer = await founded.cases.root_key.rotate(lab.context(), again=False)
        assert (answer.body["started"], answer.body["waiting"]) == (False, ["m3"])

        async with started(engine, seals[1], key, "b3") as third:
            await settle(first, second, third)
            new = founded.store.root_key
            assert new != old
            for manager in (first, second, third):
                assert manager.store.root_key == new
                assert_replaced(manager, key)
            state = await second.rotation()
            assert (state["step"], state["waiting"]) == (None, [])
            assert state["replaced_at"] is not None
            shares = [one.record.root_key_share for one in founded.store.view.managers.values()]
            assert shares == [None, None, None]

    # What is repeated by mistake replaces nothing.
    answer = await founded.cases.root_key.rotate(lab.context(), again=False)
    assert (answer.body["started"], answer.body["step"]) == (False, None)

    archives = await first.archives.verify()
    assert archives["whole"] is True
    assert len(archives["archives"]) > 1  # type: ignore[arg-type]  # JSON
    assert [entry async for entry in first.archives.entries(old_export.name)]

    for backup in (old_backup, meanwhile, await lab.create("new.backup")):
        assert verified(backup, key).records["secret"] == 1
    base = Base(Revision.parse(read_cover(meanwhile).head.revision), digest_of(meanwhile))
    with pytest.raises(Conflict, match="create a full backup"):
        await lab.backups.create(ADA, base=base)

    admitted: Any = await admission(founded).admit(asked, "127.0.0.2")
    sealed = b64decode(admitted["sealed"])
    secrets = hpke_open(joining.private_key, JOIN_PURPOSE, joining.public_key, sealed).reveal()
    assert new.reveal() in secrets
    assert old.reveal() not in secrets


async def test_increment_is_refused_if_the_key_is_replaced_while_it_waits(
    founded, tmp_path, monkeypatch
):
    """Its key would not open the files before it."""
    lab = BackupLab(founded, tmp_path)
    manager = Manager.of(founded.config.seal_file, founded.unlock_key, founded.store, founded.cases)
    whole = await lab.create("whole.backup")
    await founded.cases.root_key.rotate(lab.context(), again=False)
    catch_up = type(lab.exports).catch_up

    async def catch_up_slowly(exports):
        await settle(manager)
        await catch_up(exports)

    async def create_and_open():
        increment = await lab.create_increment(whole, "increment.backup")
        OpenBackup.open(whole, founded.unlock_key, increment)

    monkeypatch.setattr(type(lab.exports), "catch_up", catch_up_slowly)
    with pytest.raises(Conflict, match="create a full backup"):
        await create_and_open()


async def test_the_new_key_may_be_lost_with_the_manager_that_made_it(
    founded: Founded, tmp_path: Path
) -> None:
    """Another one makes a new one, and waits for those that are away or join, until removed."""
    lab = BackupLab(founded, tmp_path)
    seal = await add_manager(founded, tmp_path, "m2")
    first = Manager.of(founded.config.seal_file, founded.unlock_key, founded.store, founded.cases)
    await founded.cases.root_key.rotate(lab.context(), again=False)
    async with started(founded.started.engine, seal, founded.unlock_key, "b2") as second:
        await second.duty.round()
        lost = second.shares.file.contents.next_root_key
        assert lost
    # A manager that joins has the old root key.
    await add_manager(founded, tmp_path, "m3", ManagerState.PENDING)
    for name in ("m2", "m3"):
        await settle(first)
        assert (await first.rotation())["waiting"][0] == name
        await founded.cases.manager_removal.begin(lab.context(), name, {founded.cases.manager_id})
    await settle(first)
    assert (await first.rotation())["step"] is None
    assert founded.store.root_key not in (lost, founded.founding.contents.root_key)


async def test_seal_file_opens_the_store_when_rotations_follow_each_other(
    founded: Founded, tmp_path: Path
) -> None:
    """Also if it could not be written when the first one ended."""
    lab = BackupLab(founded, tmp_path)
    only = Manager.of(founded.config.seal_file, founded.unlock_key, founded.store, founded.cases)
    for _ in range(2):
        await founded.cases.root_key.rotate(lab.context(), again=True)
        while (await only.rotation())["step"] is not None:
            await only.duty.round()
            await only.audit.look()
            contents, _ = open_seal_file(only.seal, founded.unlock_key)
            wrapped = await load_wrapped_keyring(founded.started.engine)
            assert wrapped is not None
            open_keyring(contents, wrapped)
    assert len(founded.store.view.root_keys) == 2


async def test_a_removed_key_makes_the_next_request_a_new_rotation(
    founded: Founded, tmp_path: Path
) -> None:
    """Also within the hour, and also if it was removed while the last rotation ran."""
    lab, unlock_keys = BackupLab(founded, tmp_path), UnlockKeys(founded.cases.requests)
    only = Manager.of(founded.config.seal_file, founded.unlock_key, founded.store, founded.cases)

    async def starts() -> object:
        return (await founded.cases.root_key.rotate(lab.context(), again=False)).body["started"]

    await lab.add_recovery_key()
    assert await starts()
    await lab.recovery_keys.remove(lab.context(), *founded.store.view.recovery_keys)
    await settle(only)
    assert await starts()
    await settle(only)
    await unlock_keys.add(lab.context(), "bob", UnlockKey.generate(founded.entropy).for_cluster())
    assert not await starts()
    await unlock_keys.remove(lab.context(), "bob")
    assert await starts()


async def test_only_admins_and_local_root_replace_the_root_key(
    founded: Founded, tmp_path: Path
) -> None:
    context = BackupLab(founded, tmp_path).context()
    for role in (Role.DEPLOYER, Role.AUDITOR, Role.BACKUP):
        asked = replace(context, principal=operator("eve", role))
        with pytest.raises(PermissionDenied):
            await founded.cases.root_key.rotate(asked, again=False)
    assert founded.store.cluster.root_rotation is None
    refused = founded.cases.refusals.take()
    assert {(entry.action, entry.allowed) for entry in refused} == {("root-key.rotate", False)}


async def test_backup_of_a_rotation_restores(founded: Founded, tmp_path: Path) -> None:
    """The restored manager goes on with it: no manager of the backup has the new key any more."""
    lab = BackupLab(founded, tmp_path)
    await lab.add_secret("db")
    await add_manager(founded, tmp_path, "m2")
    first = Manager.of(founded.config.seal_file, founded.unlock_key, founded.store, founded.cases)
    await founded.cases.root_key.rotate(lab.context(), again=False)
    await settle(first)
    assert (await first.rotation())["waiting"] == ["m2"]
    backup = await lab.create()
    (tmp_path / "restored").mkdir()
    api, join, peer = (Address("127.0.0.1", port) for port in free_ports(3))
    config = config_in(tmp_path / "restored")
    config = replace(config, api_listen=api, join_listen=join, peer_listen=peer)
    async with lifecycle(config) as life:
        await send(life, backup.read_bytes())
        await restore(life, request(unlock_key=founded.unlock_key.text().reveal().decode()))
        store = life.serving().store
        old = founded.founding.contents.root_key
        replaced = asyncio.Event()

        def on_change(_change: ViewChange) -> None:
            if store.cluster.root_rotation is None:
                replaced.set()

        store.view.subscribe(on_change)
        if store.cluster.root_rotation is not None:
            await asyncio.wait_for(replaced.wait(), PATIENCE_S)
        assert store.root_key != old
        assert values_in(life) == {"db": b"canary"}


# --- killed between writes ---


async def replaced(directory: Path, key: UnlockKey) -> bytes:
    """Go on with the rotation, as after a start, until every record is sealed again; return the
    root key. What follows is trimming the audit, which has a test of its own."""
    engine = await SqliteEngine.open(directory / "store.db", ManualClock())
    boot = str(len(list(directory.rglob("boot-*"))))
    (directory / f"boot-{boot}").touch()
    try:
        async with started(engine, directory / "data" / "seal", key, boot) as manager:
            while (await manager.rotation())["step"] != DROPPING:
                await manager.duty.round()
                await manager.shares.exchange_keys()
            return manager.store.root_key.reveal()
    finally:
        await engine.close()


def test_kill_between_any_two_writes_leaves_a_manager_that_goes_on(
    tmp_path: Path, seed: int
) -> None:
    """Its seal file always has the root key that opens the store."""
    origin = tmp_path / "origin"
    origin.mkdir()

    async def prepare() -> UnlockKey:
        async with founded_cluster(origin, ManualClock(), seed) as founded:
            lab = BackupLab(founded, tmp_path)
            await lab.add_secret("db")
            await founded.cases.root_key.rotate(lab.context(), again=False)
            return founded.unlock_key

    key = asyncio.run(prepare())
    old = open_seal_file(origin / "data" / "seal", key)[0].root_key.reveal()
    for write in count(1):
        directory = tmp_path / "copy"
        shutil.copytree(origin, directory)
        killed = killed_before(write, partial(replaced, directory, key))
        new = asyncio.run(replaced(directory, key))
        assert new != old
        shutil.rmtree(directory)
        if not killed:
            break
    assert write > 10, "it saves the key twice and commits three times"
