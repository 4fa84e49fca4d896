"""A restore succeeds completely or leaves the manager empty. Old certificates lose access."""

import asyncio
import errno
import os
import shutil
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any, cast

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.recovery.restored import after_lost
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.manager.recovery import received_backup, restoring
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.admin import RenewRequest, Restored, Step, UnlockRequest
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    ClusterError,
    Conflict,
    IntegrityError,
    InvalidRequest,
    PermissionDenied,
    StorageFull,
    Unauthenticated,
)
from strongroom.cluster.protocol.identity import Caller, SpiffeId
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.records.members import NodeRecord
from tests.harness.host.killed import kill_before_write
from tests.harness.polling import poll_until
from tests.harness.servers.etcd_cluster import require_etcd
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    CONTENT,
    KNOWN,
    TIMEOUT_S,
    build_request,
    config,
    read_values,
    restore,
    upload_backup,
)

__all__ = ["config"]  # fixtures


@pytest.mark.threat("T-85")
async def test_restore_keeps_secrets_but_no_old_certificates_or_tokens(config: Config) -> None:
    async with run_manager(config) as manager:
        await upload_backup(manager)
        response = await restore(manager, build_request())
        assert [node["name"] for node in response["nodes"]] == ["n1"]
        assert {operator["name"] for operator in response["operators"]} == {"ada", "eve"}
        assert read_values(manager)["db"] == b"first"
        store = manager.serving().store
        view = store.view
        assert view.faults == ()
        assert store.incarnation.counter > 1735689600
        age_s = store.incarnation.counter - store.cluster.created_at
        assert store.cluster.first_version > age_s > 10_000, "above what the old life may have made"
        again = [after_lost(store.view, store.incarnation.counter + later_s) for later_s in (0, 9)]
        assert again[1] - again[0] == 9, "another restore of the same backup"
        assert store.cluster.previous_incarnation.startswith("17356896")
        assert list(view.join_tokens) == []
        live = [s.record.name for s in view.managers.values() if s.record.serials]
        assert live == ["m1"]
        assert [s.record.id for s in view.operators.values() if s.record.serials] == ["root"]
        assert [s.record for s in view.nodes.values() if s.record.serials] == []
        states = {stored.record.state for stored in view.managers.values()}
        assert states == {ManagerState.ACTIVE, ManagerState.REMOVED}
        assert not (config.data_dir / "restoring.backup").exists()
    async with run_manager(config) as manager:
        async with asyncio.timeout(TIMEOUT_S):
            assert [
                step async for step in manager.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))
            ]
        assert read_values(manager)["db"] == b"first"
        with pytest.raises(AlreadyExists):
            await manager.receive_backup(0, CONTENT)


@pytest.mark.control("T-85", without="cluster/manager/recovery/restoring.py::removals")
async def test_node_certificate_from_backup_is_refused_after_restore(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node may have been evicted after the backup was made. If the restored cluster accepted the
    certificates listed in the backup, that node would regain access to secrets.
    """

    async def node_in(name: str, port: Config) -> tuple[Lifecycle, NodeRecord]:
        async with run_manager(replace(port, name=name)) as manager:
            await upload_backup(manager)
            await restore(manager, build_request())
            (stored,) = manager.serving().store.view.nodes.values()
            return manager, stored.record

    with monkeypatch.context() as without:
        without.setattr(restoring, "removals", lambda *_arguments: iter(()))
        manager, node = await node_in("m8", config)
    identity = SpiffeId(KNOWN["trust_domain"], IdentityKind.NODE, node.id)
    caller = Caller(identity, int(node.serials[0], 16), "", node.not_after)
    assert principal_of(caller, manager.serving().store.view).role is Role.NODE
    shutil.rmtree(config.data_dir)
    config.data_dir.mkdir(mode=0o700)
    manager, _ = await node_in("m9", config)
    with pytest.raises(Unauthenticated):
        principal_of(caller, manager.serving().store.view)


async def test_restore_with_recovery_key_replaces_unlock_key(config: Config) -> None:
    async with run_manager(config) as manager:
        await upload_backup(manager)
        unlock_key = manager.new_unlock_key()
        await restore(
            manager, build_request(unlock_key=unlock_key, recovery_key=KNOWN["recovery_key"])
        )
        assert read_values(manager)["db"] == b"first"
        (left,) = manager.serving().store.cluster.unlock_keys
        half = UnlockKey.parse(SecretBytes(unlock_key.encode())).half
        assert left.public_key == half.public_key
        assert left.verifier == half.verifier
    async with run_manager(config) as manager:
        with pytest.raises(PermissionDenied):
            _ = [
                step async for step in manager.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))
            ]
        async with asyncio.timeout(TIMEOUT_S):
            assert [step async for step in manager.unlock(UnlockRequest(unlock_key=unlock_key))]


async def test_backup_can_be_restored_onto_etcd(config: Config) -> None:
    async with run_manager(replace(config, etcd=require_etcd())) as manager:
        await upload_backup(manager)
        await restore(manager, build_request("etcd"))
        assert read_values(manager)["db"] == b"first"
        assert manager.serving().started.etcd is not None


async def test_interrupted_restore_leaves_manager_empty_or_fully_restored(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Simulates a manager crash, with no cleanup, after each step of a restore."""
    dying = False

    def unless_dying(remove: Callable[[Any], None]) -> Callable[[Any], None]:
        return lambda owner: None if dying else remove(owner)

    for owner, name in (
        (restoring.DataDirectory, "remove_unfounded"),
        (received_backup.ReceivedBackup, "remove"),
    ):
        monkeypatch.setattr(owner, name, unless_dying(getattr(owner, name)))
    messages: list[str] = []
    left = 0
    while "Restored" not in messages:
        async with run_manager(config) as manager:
            assert manager.state is State.EMPTY, messages
            await upload_backup(manager)
            steps = cast("AsyncGenerator[Step | Restored]", manager.restore(build_request()))
            last, messages = len(messages), []
            async for progress in steps:
                messages.append("Restored" if "reply" in progress else progress.get("step", ""))
                if len(messages) > last:
                    break
            dying = True
            await steps.aclose()
        left += (config.engine_dir / "store.db").exists()
        dying = False
    assert left > 3
    async with run_manager(config) as manager:
        async with asyncio.timeout(TIMEOUT_S):
            assert [
                step async for step in manager.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))
            ]
        assert read_values(manager)["db"] == b"first"


@asynccontextmanager
async def abandon_restore(
    manager: Lifecycle, monkeypatch: pytest.MonkeyPatch, failure: Exception | None = None
) -> AsyncIterator[None]:
    """Disconnect from a restore while it writes the seal file, which waits for the block's end."""
    reached, released = threading.Event(), threading.Event()
    create = restoring.create_seal_file

    def create_slowly(*arguments: Any) -> object:
        reached.set()
        released.wait(TIMEOUT_S)
        if failure is not None:
            raise failure
        return create(*arguments)

    monkeypatch.setattr(restoring, "create_seal_file", create_slowly)
    await upload_backup(manager)
    command = asyncio.create_task(restore(manager, build_request()))
    await asyncio.to_thread(reached.wait, TIMEOUT_S)
    command.cancel()
    await asyncio.wait([command])
    try:
        yield
    finally:
        released.set()


async def test_restore_finishes_without_its_command_and_status_names_the_next_step(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_manager(config) as manager:
        async with abandon_restore(manager, monkeypatch):
            assert (await manager.status())["state"] == "recovering"
            with pytest.raises(Conflict, match="is running"):
                await upload_backup(manager)
        await poll_until(lambda: manager.state is State.SERVING)
        assert read_values(manager)["db"] == b"first"
        assert "`strongroom operator renew root " in (await manager.status())["step"]
        await manager.renew_operator(RenewRequest(name="root", csr=make_csr(new_key())))
        assert (await manager.status())["step"] == ""


async def test_restore_that_fails_without_its_command_says_why_and_can_be_repeated(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_manager(config) as manager:
        async with abandon_restore(manager, monkeypatch, OSError(errno.EIO, "bad sector")):
            pass
        await poll_until(lambda: manager.state is State.EMPTY)
        assert "bad sector" in (await manager.status())["step"]
        monkeypatch.undo()
        await upload_backup(manager)
        await restore(manager, build_request())
        assert (await manager.status())["step"] == ""


async def test_manager_that_stops_while_the_seal_file_is_written_retains_the_restored_store(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_manager(config) as manager:
        async with abandon_restore(manager, monkeypatch):
            stopping = asyncio.create_task(manager.stop())
            await asyncio.wait([stopping], timeout=0.2)
        await stopping
    assert await restart_and_verify(config) is State.LOCKED


def restore_until_killed(config: Config, write: int) -> bool:
    """Restore a backup in a child process, and kill the process just before its n-th disk write,
    where n is `write`. Return True if it was killed, and False if the restore finished first.
    """

    async def run() -> None:
        manager = Lifecycle(config, Clock(), Entropy())
        await upload_backup(manager)
        await restore(manager, build_request())

    writes = ((os, "fsync"), (Path, "touch"), (Path, "unlink"), (Path, "hardlink_to"))
    return kill_before_write(write, run, writes)


async def restart_and_verify(config: Config) -> State:
    """Start a manager after an interrupted restore, and return the state in which it starts. If it
    has any data, unlock it and assert that the restored data is intact.
    """
    async with run_manager(config) as manager:
        state = manager.state
        if state is not State.EMPTY:
            async with asyncio.timeout(TIMEOUT_S):
                assert [
                    step
                    async for step in manager.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))
                ]
            assert read_values(manager)["db"] == b"first"
            assert manager.serving().store.view.faults == ()
        return state


def test_killed_restore_leaves_manager_empty_or_fully_restored(
    config: Config,
) -> None:
    states = []
    for write in count(1):
        if not restore_until_killed(config, write):
            break
        states.append(asyncio.run(restart_and_verify(config)))
        if states[-1] is not State.EMPTY:
            break
    assert len(states) > 20
    assert set(states[:-1]) == {State.EMPTY}
    assert states[-1] is State.LOCKED


async def test_wrong_key_or_damaged_backup_leaves_manager_empty(config: Config) -> None:
    async with run_manager(config) as manager:
        other = manager.new_unlock_key()
        for content, request, error in (
            (CONTENT, build_request(unlock_key=other), PermissionDenied),
            (CONTENT[:-50], build_request(), IntegrityError),
            (CONTENT[:20_000] + b"x" + CONTENT[20_001:], build_request(), IntegrityError),
            (b"SRBKUP\0\3" + CONTENT, build_request(), InvalidRequest),
            (b"another file", build_request(), InvalidRequest),
        ):
            await upload_backup(manager, content)
            with pytest.raises(error):
                await restore(manager, request)
            assert manager.state is State.EMPTY
            assert list(config.data_dir.rglob("*")) == [], error
        with pytest.raises(ClusterError, match="no backup"):
            await restore(manager, build_request())
        await upload_backup(manager)
        await restore(manager, build_request())


async def test_backup_upload_reports_wrong_offset_and_full_disk(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_manager(config) as manager:
        await manager.receive_backup(0, b"one")
        with pytest.raises(Conflict, match="another restore"):
            await manager.receive_backup(9, b"two")

        def full(*_arguments: object) -> int:
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(os, "open", full)
        with pytest.raises(StorageFull, match="does not fit"):
            await manager.receive_backup(3, b"two")
        monkeypatch.undo()
        assert list(config.data_dir.iterdir()) == []
