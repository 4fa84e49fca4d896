"""Root key rotation reaches every manager, even if managers are offline or killed during it."""

import asyncio
import shutil
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.control.policy import Role
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.manager.membership.admission import JOIN_PURPOSE
from strongroom.cluster.manager.storage.engine_start import open_keyring
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.aead import hpke_keypair, hpke_open
from strongroom.cluster.seal.unlock import UnlockKey, create_seal_file, open_seal_file
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write
from strongroom.cluster.store.view import ViewChange
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.host.killed import kill_before_write
from tests.harness.network.ports import find_free_ports
from tests.servers.manager.admitting import build_admission, build_join_request
from tests.servers.manager.initialised_cluster import (
    TRUST_DOMAIN,
    InitialisedCluster,
    create_config,
    initialise_cluster,
)
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    TIMEOUT_S,
    build_request,
    read_values,
    restore,
    upload_backup,
)
from tests.servers.manager.root_keys import Manager, advance_rotation
from tests.unit.backup.lab import BackupLab, build_operator, verify_backup

DROPPING = 3
"""The last step of a rotation."""


@asynccontextmanager
async def start_manager(
    engine: Engine, seal: Path, key: UnlockKey, boot: str
) -> AsyncIterator[Manager]:
    """Start a manager from its seal file, which holds its encrypted root key."""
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
        yield Manager.open(seal, key, store, cases)
    finally:
        await store.close()


@pytest.fixture
async def cluster(tmp_path: Path, seed: int) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, ManualClock(), seed) as cluster:
        yield cluster


async def add_manager(
    cluster: InitialisedCluster,
    directory: Path,
    name: str,
    state: ManagerState = ManagerState.ACTIVE,
) -> Path:
    """Add a manager to the store; return its seal file, which holds its encrypted root key."""
    record = ManagerRecord(
        id=name, name=name, state=state, api_address="", join_address="",
        joined_at=0.0,
    )  # fmt: skip
    await cluster.store.commit(Write((Create(record),)))
    contents = replace(cluster.founding.contents, manager_id=name)
    (directory / name).mkdir()
    seal = directory / name / "seal"
    create_seal_file(seal, cluster.unlock_key, contents, cluster.entropy)
    return seal


async def request_rotation(lab: BackupLab) -> None:
    await lab.founded.cases.root_key.rotate(lab.context(), again=False)


async def remove_a_key(lab: BackupLab) -> None:
    await lab.add_recovery_key()
    await lab.recovery_keys.remove(lab.context(), *lab.founded.store.view.recovery_keys)


def assert_replaced(manager: Manager, key: UnlockKey) -> None:
    """Assert that a root key rotation has finished on `manager`.

    The manager's key file must hold only the current root key. Its store must have no old
    encryption keys and no damaged records.
    """
    contents, _ = open_seal_file(manager.seal, key)
    assert contents.root_key == manager.store.root_key
    assert not contents.next_root_key
    assert manager.store.view.faults == ()
    assert list(manager.store.keyring.epochs) == [manager.store.keyring.current]


async def test_every_manager_gets_new_root_key_before_it_is_used(  # noqa: PLR0915  # one rotation
    cluster: InitialisedCluster, tmp_path: Path
) -> None:
    """A manager that missed the new root key could no longer decrypt the store, so the rotation
    waits for offline managers.

    The test also checks that earlier backups and audit exports stay readable, and that a manager
    that joins afterwards gets the new key.
    """
    lab = BackupLab(cluster, tmp_path)
    engine, key = cluster.started.engine, cluster.unlock_key
    old = cluster.founding.contents.root_key
    await lab.add_secret("before")
    first = Manager.open(cluster.config.seal_file, key, cluster.store, cluster.cases)
    await cluster.cases.keys.rotate(lab.context())
    await first.audit.look()
    (old_export,) = (first.seal.parent / "audit").iterdir()
    old_backup = await lab.create("old.backup")
    seals = [await add_manager(cluster, tmp_path, name) for name in ("m2", "m3")]

    response = await cluster.cases.root_key.rotate(lab.context(), again=False)
    assert response.body["started"] is True
    async with start_manager(engine, seals[0], key, "b2") as second:
        await advance_rotation(first, second)
        assert (await first.fetch_rotation()).items() >= {
            "replaced_at": None, "step": 1, "steps": 3, "waiting": ["m3"],
        }.items()  # fmt: skip
        assert cluster.store.root_key == old
        joining = hpke_keypair()
        request = await build_join_request(cluster, joining.public_key)
        with pytest.raises(Conflict, match="join again"):
            await build_admission(cluster).admit(request, "127.0.0.2")
        meanwhile = await lab.create("meanwhile.backup")
        response = await cluster.cases.root_key.rotate(lab.context(), again=False)
        assert response.body["started"] is False
        assert response.body["waiting"] == ["m3"]

        async with start_manager(engine, seals[1], key, "b3") as third:
            await advance_rotation(first, second, third)
            new = cluster.store.root_key
            assert new != old
            for manager in (first, second, third):
                assert manager.store.root_key == new
                assert_replaced(manager, key)
            state = await second.fetch_rotation()
            assert state["step"] is None
            assert state["waiting"] == []
            assert state["replaced_at"] is not None
            shares = [
                stored.record.root_key_share for stored in cluster.store.view.managers.values()
            ]
            assert shares == [None, None, None]

    # Repeating the request by mistake starts no new rotation.
    response = await cluster.cases.root_key.rotate(lab.context(), again=False)
    assert response.body["started"] is False
    assert response.body["step"] is None

    archives = await first.archives.verify()
    assert archives["whole"] is True
    assert len(archives["archives"]) > 1  # type: ignore[arg-type]  # JSON
    assert [entry async for entry in first.archives.entries(old_export.name)]

    for backup in (old_backup, meanwhile, await lab.create("new.backup")):
        assert verify_backup(backup, key).records["secret"] == 1
    assert read_cover(await lab.create_increment(meanwhile, "next.backup")).head.base == ""

    admitted: Any = await build_admission(cluster).admit(request, "127.0.0.2")
    sealed = b64decode(admitted["sealed"])
    secrets = hpke_open(joining.private_key, JOIN_PURPOSE, joining.public_key, sealed).reveal()
    assert new.reveal() in secrets
    assert old.reveal() not in secrets


async def test_increment_becomes_a_full_backup_if_the_root_key_changes_while_it_is_created(
    cluster, tmp_path, monkeypatch
):
    """Otherwise the incremental backup could not be restored: it would hold the new root key, which
    cannot decrypt the full backup that it builds on.
    """
    lab = BackupLab(cluster, tmp_path)
    manager = Manager.open(
        cluster.config.seal_file, cluster.unlock_key, cluster.store, cluster.cases
    )
    whole = await lab.create("whole.backup")
    await cluster.cases.root_key.rotate(lab.context(), again=False)
    catch_up = type(lab.exports).catch_up

    async def catch_up_slowly(exports):
        await advance_rotation(manager)
        await catch_up(exports)

    monkeypatch.setattr(type(lab.exports), "catch_up", catch_up_slowly)
    written = await lab.create_increment(whole, "increment.backup")
    assert read_cover(written).head.base == ""
    verify_backup(written, cluster.unlock_key)


async def test_root_key_rotation_generates_another_key_if_the_only_copy_of_the_new_key_is_lost(
    cluster: InitialisedCluster, tmp_path: Path
) -> None:
    """If the manager that generated a new root key dies before sharing it, the rotation can never
    finish with that key. Once the dead manager is removed from the cluster, the rotation must start
    over with another key.
    """
    lab = BackupLab(cluster, tmp_path)
    seal = await add_manager(cluster, tmp_path, "m2")
    first = Manager.open(cluster.config.seal_file, cluster.unlock_key, cluster.store, cluster.cases)
    await cluster.cases.root_key.rotate(lab.context(), again=False)
    async with start_manager(cluster.started.engine, seal, cluster.unlock_key, "b2") as second:
        await second.duty.round()
        lost = second.shares.file.contents.next_root_key
        assert lost
    # A manager that joins has the old root key.
    await add_manager(cluster, tmp_path, "m3", ManagerState.PENDING)
    for name in ("m2", "m3"):
        await advance_rotation(first)
        assert (await first.fetch_rotation())["waiting"][0] == name
        await cluster.cases.manager_removal.begin(lab.context(), name, {cluster.cases.manager_id})
    await advance_rotation(first)
    assert (await first.fetch_rotation())["step"] is None
    assert cluster.store.root_key not in (lost, cluster.founding.contents.root_key)


async def test_store_stays_decryptable_throughout_two_consecutive_root_key_rotations(
    cluster: InitialisedCluster, tmp_path: Path
) -> None:
    """A manager may fail to update its key file at the end of a root key rotation. The next
    rotation must not then overwrite the only saved copy of the key in use, or the manager could not
    decrypt its store after a restart.
    """
    lab = BackupLab(cluster, tmp_path)
    only = Manager.open(cluster.config.seal_file, cluster.unlock_key, cluster.store, cluster.cases)
    for _ in range(2):
        await cluster.cases.root_key.rotate(lab.context(), again=True)
        while (await only.fetch_rotation())["step"] is not None:
            await only.duty.round()
            await only.audit.look()
            contents, _ = open_seal_file(only.seal, cluster.unlock_key)
            wrapped = await load_wrapped_keyring(cluster.started.engine)
            assert wrapped is not None
            open_keyring(contents, wrapped)
    assert len(cluster.store.view.root_keys) == 2


async def test_request_to_rotate_the_root_key_is_repeated_only_until_a_manager_is_removed(
    cluster: InitialisedCluster, tmp_path: Path
) -> None:
    """The removed manager may have saved the new key of the rotation that is running."""
    lab = BackupLab(cluster, tmp_path)
    await add_manager(cluster, tmp_path, "m2")
    first = Manager.open(cluster.config.seal_file, cluster.unlock_key, cluster.store, cluster.cases)

    async def starts() -> object:
        return (await cluster.cases.root_key.rotate(lab.context(), again=False)).body["started"]

    assert await starts()
    await advance_rotation(first)
    shared = first.shares.file.contents.next_root_key
    assert not await starts()
    await cluster.cases.manager_removal.begin(lab.context(), "m2", {cluster.cases.manager_id})
    assert await starts()
    await advance_rotation(first)
    assert cluster.store.root_key not in (shared, cluster.founding.contents.root_key)
    assert not await starts()


async def test_only_admins_and_the_local_root_user_may_rotate_the_root_key(
    cluster: InitialisedCluster, tmp_path: Path
) -> None:
    context = BackupLab(cluster, tmp_path).context()
    for role in (Role.DEPLOYER, Role.AUDITOR, Role.BACKUP):
        request = replace(context, principal=build_operator("eve", role))
        with pytest.raises(PermissionDenied):
            await cluster.cases.root_key.rotate(request, again=False)
    assert cluster.store.cluster.root_rotation is None
    refused = cluster.cases.refusals.take()
    assert {(entry.action, entry.allowed) for entry in refused} == {("root-key.rotate", False)}


@pytest.mark.parametrize("start", [request_rotation, remove_a_key])
async def test_restored_manager_finishes_a_root_key_rotation_that_began_before_the_backup(
    cluster: InitialisedCluster, tmp_path: Path, start
) -> None:
    """A backup made during a root key rotation lacks the new key, so the restored manager must
    finish the rotation without that key.
    """
    lab = BackupLab(cluster, tmp_path)
    await lab.add_secret("db")
    await add_manager(cluster, tmp_path, "m2")
    first = Manager.open(cluster.config.seal_file, cluster.unlock_key, cluster.store, cluster.cases)
    await start(lab)
    await advance_rotation(first)
    assert (await first.fetch_rotation())["waiting"] == ["m2"]
    backup = await lab.create()
    (tmp_path / "restored").mkdir()
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    config = create_config(tmp_path / "restored")
    config = replace(config, api_listen=api, join_listen=join, peer_listen=peer)
    async with run_manager(config) as life:
        await upload_backup(life, backup.read_bytes())
        await restore(life, build_request(unlock_key=cluster.unlock_key.text().reveal().decode()))
        store = life.serving().store
        old = cluster.founding.contents.root_key
        replaced = asyncio.Event()

        def on_change(_change: ViewChange) -> None:
            if store.cluster.root_rotation is None:
                replaced.set()

        store.view.subscribe(on_change)
        if store.cluster.root_rotation is not None:
            await asyncio.wait_for(replaced.wait(), TIMEOUT_S)
        assert store.root_key != old
        assert read_values(life) == {"db": b"canary"}


# --- killed between writes ---


async def resume_rotation(directory: Path, key: UnlockKey) -> bytes:
    """Restart the manager whose data is in `directory`, and continue its root key rotation until
    all records are re-encrypted. Return the new root key.

    The rotation's last step, which archives old audit records, is tested separately.
    """
    engine = await SqliteEngine.open(directory / "store.db", ManualClock())
    boot = str(len(list(directory.rglob("boot-*"))))
    (directory / f"boot-{boot}").touch()
    try:
        async with start_manager(engine, directory / "data" / "seal", key, boot) as manager:
            while (await manager.fetch_rotation())["step"] not in {DROPPING, None}:
                await manager.duty.round()
                await manager.shares.exchange_keys()
            return manager.store.root_key.reveal()
    finally:
        await engine.close()


@pytest.mark.parametrize("start", [request_rotation, remove_a_key])
def test_root_key_rotation_resumes_after_kill_between_any_two_writes(
    tmp_path: Path, seed: int, start
) -> None:
    """A rotation writes both to the manager's key file and to the store. If a crash left the file
    without the root key that decrypts the store, the manager could never start again.
    """
    origin = tmp_path / "origin"
    origin.mkdir()

    async def prepare() -> UnlockKey:
        async with initialise_cluster(origin, ManualClock(), seed) as cluster:
            lab = BackupLab(cluster, tmp_path)
            await lab.add_secret("db")
            await start(lab)
            return cluster.unlock_key

    key = asyncio.run(prepare())
    old = open_seal_file(origin / "data" / "seal", key)[0].root_key.reveal()
    for write in count(1):
        directory = tmp_path / "copy"
        shutil.copytree(origin, directory)
        killed = kill_before_write(write, partial(resume_rotation, directory, key))
        new = asyncio.run(resume_rotation(directory, key))
        assert new != old
        shutil.rmtree(directory)
        if not killed:
            break
    assert write > 10, "it saves the key twice and commits three times"
