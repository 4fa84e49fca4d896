"""A restore makes a whole cluster of an empty manager, or leaves it empty, and admits nobody."""

import asyncio
import os
import shutil
from collections.abc import AsyncGenerator, Callable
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
from strongroom.cluster.protocol.api.admin import Restored, Step, UnlockRequest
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
from tests.harness.host.killed import killed_before
from tests.harness.servers.etcd_cluster import need_etcd
from tests.servers.manager.restoring import (
    CONTENT,
    KNOWN,
    PATIENCE_S,
    config,
    lifecycle,
    request,
    restore,
    send,
    values_in,
)

__all__ = ["config"]  # fixtures


@pytest.mark.threat("T-85")
async def test_restored_cluster_has_the_secrets_and_nobody_else(config: Config) -> None:
    async with lifecycle(config) as life:
        await send(life)
        answer = await restore(life, request())
        assert [node["name"] for node in answer["nodes"]] == ["n1"]
        assert {one["name"] for one in answer["operators"]} == {"ada", "eve"}
        assert values_in(life)["db"] == b"first"
        store = life.serving().store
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
    async with lifecycle(config) as life:
        async with asyncio.timeout(PATIENCE_S):
            assert [
                step async for step in life.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))
            ]
        assert values_in(life)["db"] == b"first"
        with pytest.raises(AlreadyExists):
            await life.receive_backup(0, CONTENT)


@pytest.mark.control("T-85", without="cluster/manager/recovery/restoring.py::removals")
async def test_node_of_the_backup_is_refused(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may have been evicted after the backup. Its agent is not told to wipe either."""

    async def node_in(name: str, port: Config) -> tuple[Lifecycle, NodeRecord]:
        async with lifecycle(replace(port, name=name)) as life:
            await send(life)
            await restore(life, request())
            (stored,) = life.serving().store.view.nodes.values()
            return life, stored.record

    with monkeypatch.context() as without:
        without.setattr(restoring, "removals", lambda *_asked: iter(()))
        life, node = await node_in("m8", config)
    identity = SpiffeId(KNOWN["trust_domain"], IdentityKind.NODE, node.id)
    caller = Caller(identity, int(node.serials[0], 16), "", node.not_after)
    assert principal_of(caller, life.serving().store.view).role is Role.NODE
    shutil.rmtree(config.data_dir)
    config.data_dir.mkdir(mode=0o700)
    life, _ = await node_in("m9", config)
    with pytest.raises(Unauthenticated):
        principal_of(caller, life.serving().store.view)


async def test_recovery_key_gives_the_cluster_a_new_unlock_key(config: Config) -> None:
    async with lifecycle(config) as life:
        await send(life)
        unlock_key = life.new_unlock_key()
        await restore(life, request(unlock_key=unlock_key, recovery_key=KNOWN["recovery_key"]))
        assert values_in(life)["db"] == b"first"
        (left,) = life.serving().store.cluster.unlock_keys
        half = UnlockKey.parse(SecretBytes(unlock_key.encode())).half
        assert left.public_key == half.public_key
        assert left.verifier == half.verifier
    async with lifecycle(config) as life:
        with pytest.raises(PermissionDenied):
            _ = [step async for step in life.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))]
        async with asyncio.timeout(PATIENCE_S):
            assert [step async for step in life.unlock(UnlockRequest(unlock_key=unlock_key))]


async def test_restore_onto_etcd(config: Config) -> None:
    async with lifecycle(replace(config, etcd=need_etcd())) as life:
        await send(life)
        await restore(life, request("etcd"))
        assert values_in(life)["db"] == b"first"
        assert life.serving().started.etcd is not None


async def test_interruption_at_every_step_leaves_an_empty_manager_or_a_whole_one(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process ends after each step in turn, and cleans nothing up."""
    dying = False

    def unless_dying(remove: Callable[[Any], None]) -> Callable[[Any], None]:
        return lambda owner: None if dying else remove(owner)

    for owner, name in (
        (restoring.DataDirectory, "remove_unfounded"),
        (received_backup.ReceivedBackup, "remove"),
    ):
        monkeypatch.setattr(owner, name, unless_dying(getattr(owner, name)))
    said: list[str] = []
    left = 0
    while "Restored" not in said:
        async with lifecycle(config) as life:
            assert life.state is State.EMPTY, said
            await send(life)
            steps = cast("AsyncGenerator[Step | Restored, None]", life.restore(request()))
            last, said = len(said), []
            async for one in steps:
                said.append("Restored" if "reply" in one else one.get("step", ""))
                if len(said) > last:
                    break
            dying = True
            await steps.aclose()
        left += (config.engine_dir / "store.db").exists()
        dying = False
    assert left > 3
    async with lifecycle(config) as life:
        async with asyncio.timeout(PATIENCE_S):
            assert [
                step async for step in life.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))
            ]
        assert values_in(life)["db"] == b"first"


def restored_until_killed(config: Config, write: int) -> bool:
    """Restore in another process, as `killed_before` does."""

    async def run() -> None:
        life = Lifecycle(config, Clock(), Entropy())
        await send(life)
        await restore(life, request())

    writes = ((os, "fsync"), (Path, "touch"), (Path, "unlink"), (Path, "hardlink_to"))
    return killed_before(write, run, writes)


async def state_after(config: Config) -> State:
    """Return how a manager starts, after checking that it is whole if it is not empty."""
    async with lifecycle(config) as life:
        state = life.state
        if state is not State.EMPTY:
            async with asyncio.timeout(PATIENCE_S):
                assert [
                    step
                    async for step in life.unlock(UnlockRequest(unlock_key=KNOWN["unlock_key"]))
                ]
            assert values_in(life)["db"] == b"first"
            assert life.serving().store.view.faults == ()
        return state


def test_kill_between_any_two_writes_leaves_an_empty_manager_or_a_whole_one(
    config: Config,
) -> None:
    states = []
    for write in count(1):
        if not restored_until_killed(config, write):
            break
        states.append(asyncio.run(state_after(config)))
        if states[-1] is not State.EMPTY:
            break
    assert len(states) > 20
    assert set(states[:-1]) == {State.EMPTY}
    assert states[-1] is State.LOCKED


async def test_what_cannot_be_restored_leaves_the_manager_empty(config: Config) -> None:
    async with lifecycle(config) as life:
        other = life.new_unlock_key()
        for content, asked, error in (
            (CONTENT, request(unlock_key=other), PermissionDenied),
            (CONTENT[:-50], request(), IntegrityError),
            (CONTENT[:20_000] + b"x" + CONTENT[20_001:], request(), IntegrityError),
            (b"SRBKUP\0\3" + CONTENT, request(), InvalidRequest),
            (b"another file", request(), InvalidRequest),
        ):
            await send(life, content)
            with pytest.raises(error):
                await restore(life, asked)
            assert life.state is State.EMPTY
            assert list(config.data_dir.rglob("*")) == [], error
        with pytest.raises(ClusterError, match="no backup"):
            await restore(life, request())
        await send(life)
        await restore(life, request())


async def test_full_disk_and_mixed_parts_are_told(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with lifecycle(config) as life:
        await life.receive_backup(0, b"one")
        with pytest.raises(Conflict, match="another restore"):
            await life.receive_backup(9, b"two")

        def full(*_asked: object) -> int:
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(os, "open", full)
        with pytest.raises(StorageFull, match="does not fit"):
            await life.receive_backup(3, b"two")
        monkeypatch.undo()
        assert list(config.data_dir.iterdir()) == []
