"""Quorum recovery lets one surviving manager serve alone, even if it crashes while recovering."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.control.rules.rights import waiting_rights as rights_rules
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.manager.recovery.quorum_recovery import Recovery, RecoveryDirectory
from strongroom.cluster.manager.storage.engine_start import (
    SQLITE_FILE,
    StartedEngine,
    require_not_superseded,
)
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import InitRequest, RecoverRequest, UnlockRequest
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    InvalidRequest,
    PermissionDenied,
    Unavailable,
    WrongEngine,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import SealFileContents
from strongroom.cluster.store.records.cluster import (
    SIGN_ON_ID,
    ManagerRecord,
    ManagerState,
)
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import (
    name_id,
)
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import open_sqlite_store
from tests.harness.network.ports import find_free_ports
from tests.harness.polling import poll_until
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.two_managers import (
    YES,
    TwoManagers,
    create_manager_config,
    two,
)

__all__ = ["two"]  # fixtures

TIMEOUT_S = 240.0
STEPS_BEFORE_WRITING = frozenset({"stopping the listeners", "copying the engine's data"})
"""The progress messages that a recovery sends before it first writes to disk."""
AFTER_THE_SWITCH = frozenset({"rights are suspended", "opening the store"})


async def _unlock_alone(manager: Lifecycle, two: TwoManagers) -> None:
    """Start unlocking one of two managers while the other is down. Return as soon as it reports
    that it is waiting for a quorum, and fail if it never does.
    """
    steps = manager.unlock(UnlockRequest(unlock_key=two.key))
    async with asyncio.timeout(TIMEOUT_S):
        async for step in steps:
            if step.get("step", "") == "waiting for quorum, 1 of 2":
                return
    pytest.fail("there was a quorum")


async def _unlock(manager: Lifecycle, two: TwoManagers) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        async for _ in manager.unlock(UnlockRequest(unlock_key=two.key)):
            pass


async def _recover(manager: Lifecycle) -> list[str]:
    async with asyncio.timeout(TIMEOUT_S):
        return [step.get("step", "") async for step in manager.recover_quorum(YES)]


def _read_value(manager: Lifecycle) -> bytes:
    assert manager.state is State.SERVING
    assert manager.health() == (True, "")
    opened = manager.serving().store.open_value("s", 1)  # type: ignore[arg-type]  # plain ids
    return opened.reveal()


@pytest.mark.threat("T-52")
async def test_only_the_surviving_manager_serves_after_a_quorum_recovery(
    two: TwoManagers,
):
    """If a lost manager came back and served its old data, there would be two diverging clusters.
    Quorum recovery therefore gives the cluster a new id, and a returning manager that sees this id
    refuses to serve.
    """
    async with run_manager(two.survivor) as manager:
        await _unlock_alone(manager, two)
        waiting = asyncio.create_task(_unlock(manager, two))  # another client, without --detach
        messages = await _recover(manager)
        await waiting
        assert messages[0] == "stopping the listeners"
        assert "switching to the new engine" in messages
        assert _read_value(manager) == b"kept"
        store = manager.serving().store
        assert store.cluster.root_rotation is not None or store.cluster.root_key_at, (
            "a new root key"
        )
        assert store.incarnation.counter > two.before.counter
        assert store.incarnation.unique != two.before.unique
        assert store.cluster.first_version > 1, "the lost members may have given out version 2"
        assert store.cluster.previous_incarnation == str(two.before)
        gone = store.view.managers.get("m2-id")
        assert gone is not None
        assert gone.record.state is ManagerState.REMOVED
        assert gone.record.serials == ()
        assert store.view.names.get(name_id(Kind.MANAGER, "m2")) is None
        assert store.view.join_tokens.values() == ()
        assert [key.name for key in store.cluster.unlock_keys] == ["first"]
        waiting_rights = [right["id"] for right in rights_rules.list_all(store.view)]
        assert waiting_rights == [
            "operator/ada",
            "sign-on",
            "team/red/group/dev",
            "recovery-key/k",
            "unlock-key/bob",
        ]
        assert store.view.sign_on.get(SIGN_ON_ID) is None
        assert store.view.teams_with("", ["dev"]) == ()
        with pytest.raises(Conflict, match="the quorum is not lost"):
            await manager.lost_quorum()
        second = await two.start_lost()
        try:
            async with asyncio.timeout(TIMEOUT_S):
                assert "recovered without this manager" in await _wait_until_refused(second)
        finally:
            await second.stop()
    async with run_manager(two.survivor) as manager:
        await _unlock(manager, two)
        assert _read_value(manager) == b"kept"


async def _wait_until_refused(second: StartedEngine) -> str:
    """Wait until the etcd member `second` notices that its cluster was recovered without it. Return
    the error message with which it refuses to serve.
    """

    async def fetch_refusal() -> str:
        try:
            await require_not_superseded(second)
        except PermissionDenied as error:
            return error.message
        return ""

    return await poll_until(fetch_refusal, pause_s=0.05)


async def test_quorum_recovery_is_refused_once_the_lost_etcd_member_is_back(two: TwoManagers):
    async with run_manager(two.survivor) as manager:
        second = await two.start_lost()
        try:
            await _unlock(manager, two)
            assert _read_value(manager) == b"kept"
            await require_not_superseded(second)
            with pytest.raises(Conflict, match="the quorum is not lost"):
                await _recover(manager)
            assert _read_value(manager) == b"kept"
        finally:
            await second.stop()


async def test_failed_recovery_leaves_manager_waiting_for_quorum(two: TwoManagers) -> None:
    obstacle = two.survivor.run_dir / "recovered"
    async with run_manager(two.survivor) as manager:
        await _unlock_alone(manager, two)
        obstacle.write_text("the new engine runs in a directory of this name")
        with pytest.raises(Unavailable, match="see the manager's log"):
            await _recover(manager)
        assert manager.state is State.STARTING
        assert two.lost.peer_address in await _fetch_unreachable(manager)
        assert not RecoveryDirectory(two.survivor).survivor.exists()


async def _fetch_unreachable(manager: Lifecycle) -> str:
    """Return, as text, the etcd members that `manager` reports as unreachable. Retry until the
    manager has noticed that the quorum is lost.
    """
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            try:
                return str((await manager.lost_quorum())["unreachable"])
            except Conflict:
                await asyncio.sleep(0.05)


async def test_recovery_interrupted_at_any_step_leaves_either_the_old_or_the_new_state(
    two: TwoManagers,
):
    """Simulates a crash after each step of quorum recovery, and then retries the recovery."""
    place = RecoveryDirectory(two.survivor)
    request = RecoverRequest(data_may_be_lost=True, await_admission=False)  # which is ignored
    step, ended = 0, False
    while not ended:
        messages: list[str] = []
        async with run_manager(two.survivor) as manager:
            await _unlock_alone(manager, two)
            async for progress in manager.recover_quorum(request):
                messages.append(progress.get("step", ""))
                if len(messages) > step:
                    break
            await manager._changes.background.stop()
        ended = place.given_up.exists() or messages[-1] in AFTER_THE_SWITCH
        if not ended and messages[-1] not in STEPS_BEFORE_WRITING:
            assert place.survivor.exists(), messages
        step += 1
    assert step > 5
    async with run_manager(two.survivor) as manager:
        await _unlock(manager, two)
        assert _read_value(manager) == b"kept"
        assert manager.serving().store.incarnation.counter > two.before.counter
        assert manager.serving().store.view.operators["ada"].record.waits
        assert {path.name for path in two.survivor.engine_dir.iterdir()} == {"member"}


async def test_quorum_recovery_requires_confirmation_and_an_etcd_cluster(tmp_path: Path) -> None:
    config = replace(create_manager_config(tmp_path, "m1"), etcd=None)
    async with run_manager(config) as manager:
        with pytest.raises(InvalidRequest):
            manager.recover_quorum(RecoverRequest(data_may_be_lost=False))
        with pytest.raises(ClusterError):
            await manager.lost_quorum()
        csr = make_csr(new_key())
        key = manager.new_unlock_key()
        await manager.init(
            InitRequest(
                unlock_key=key,
                engine="sqlite",
                trust_domain="test.strongroom",
                operator="ada",
                csr=csr,
            )
        )
        with pytest.raises(WrongEngine):
            await _recover(manager)
        assert manager.state is State.SERVING


# --- committing ----------------------------------------------------------------------------------


def _prepare_recovery(base: Path, *others: str) -> Recovery:
    """Return a quorum recovery whose only remaining step is to switch to the recovered data."""
    config = replace(create_manager_config(base, "m1"), etcd=None)
    contents = SealFileContents(
        root_key=SecretBytes(b"k" * 32), engine_ca_certificate=b"", engine_ca_key=SecretBytes(b""),
        tls_certificate_chain=b"", tls_key=SecretBytes(b""), manager_id="m1-id",
        trust_domain="test.strongroom", cluster_id="c1",
    )  # fmt: skip
    voters = (config.peer_address, *others)
    recovery = Recovery(config, contents, Clock(), Entropy(), voters)
    for directory in (recovery.place.member, recovery.place.recovered):
        directory.mkdir(parents=True)
    return recovery


@asynccontextmanager
async def _listen_as_members(count: int) -> AsyncIterator[list[str]]:
    """Yield `count` addresses that accept connections, to imitate running etcd members."""
    ports = find_free_ports(count)
    servers = [await asyncio.start_server(lambda _, w: w.close(), "127.0.0.1", p) for p in ports]
    try:
        yield [f"127.0.0.1:{port}" for port in ports]
    finally:
        for server in servers:
            server.close()


async def test_quorum_recovery_aborts_if_a_majority_of_voters_is_reachable_again(
    tmp_path: Path,
):
    async with _listen_as_members(2) as others:
        recovery = _prepare_recovery(tmp_path, *others)
        with pytest.raises(Conflict, match="answers again"):
            await recovery._commit()
    assert recovery.place.member.exists()
    assert not recovery.place.given_up.exists()


async def test_quorum_recovery_continues_if_only_one_of_three_voters_is_reachable(
    tmp_path: Path,
):
    (gone,) = find_free_ports(1)
    async with _listen_as_members(1) as others:
        recovery = _prepare_recovery(tmp_path, *others, f"127.0.0.1:{gone}")
        await recovery._commit()
    assert recovery.place.given_up.exists()


@pytest.mark.parametrize("state", list(ManagerState))
async def test_manager_that_is_being_removed_cannot_run_a_quorum_recovery(
    tmp_path: Path, seed: int, state: ManagerState
) -> None:
    recovery = _prepare_recovery(tmp_path)
    record = ManagerRecord(
        id="m1-id", name="m1", state=state, api_address="a", join_address="j", peer_address="p",
        joined_at=0.0,
    )  # fmt: skip
    async with open_sqlite_store(tmp_path, seed) as lab:
        store = await lab.open()
        await store.commit(Write((Create(record),)))
        if state in {ManagerState.PENDING, ManagerState.ACTIVE}:
            assert recovery._incarnation_write(store.view, []).audit[0].action == "quorum.recover"
        else:
            with pytest.raises(Conflict, match="being removed"):
                recovery._incarnation_write(store.view, [])


@pytest.fixture
def place(tmp_path: Path) -> RecoveryDirectory:
    address = Address("127.0.0.1", 1)
    place = RecoveryDirectory(
        Config("m1", "127.0.0.1", tmp_path, tmp_path, address, address, address)
    )
    _write_data(place.member, "old")
    return place


def _write_data(directory: Path, content: str) -> None:
    (directory / "member").mkdir(parents=True)
    (directory / "member" / "db").write_text(content)


def _read_data(place: RecoveryDirectory) -> str:
    return (place.member / "member" / "db").read_text()


def _list_engine_files(place: RecoveryDirectory) -> set[str]:
    return {path.name for path in place.config.engine_dir.iterdir()}


def test_quorum_recovery_works_on_an_independent_copy_of_the_etcd_data(
    place: RecoveryDirectory,
):
    place.begin()
    (place.survivor / "member" / "db").write_text("changed by who read it")
    assert _read_data(place) == "old"


@pytest.mark.parametrize("left", [("survivor",), ("survivor", "recovered"), ("recovered",)])
def test_leftover_files_of_an_unfinished_quorum_recovery_are_deleted(
    place: RecoveryDirectory, left: tuple[str, ...]
) -> None:
    for name in left:
        _write_data(place.config.engine_dir / name, "half")
    place.clean_up()
    assert _list_engine_files(place) == {"member"}
    assert _read_data(place) == "old"


def _commit_stepwise(place: RecoveryDirectory) -> Iterator[None]:
    """Replace etcd's data directory with a recovered copy, as the last step of quorum recovery
    does. Yield after each file operation, so that a test can stop there to simulate a crash.
    """
    _write_data(place.recovered, "new")
    place.decide()
    yield
    place.recovered.rename(place.member)
    yield
    (place.config.engine_dir / SQLITE_FILE).unlink(missing_ok=True)
    yield
    place.given_up.rename(place.survivor)
    yield
    shutil.rmtree(place.survivor)
    yield


@pytest.mark.parametrize("crash", range(5))
def test_quorum_recovery_that_crashed_after_committing_can_be_completed(
    place: RecoveryDirectory, crash: int
) -> None:
    """Once a quorum recovery has committed to the recovered data, the cleanup after a crash must
    move that data into place. It must also delete any SQLite file left by an earlier migration,
    which still points to the replaced etcd cluster.
    """
    (place.config.engine_dir / SQLITE_FILE).write_text("a tombstone")
    steps = _commit_stepwise(place)
    for _ in range(crash + 1):
        next(steps)
    place.clean_up()
    assert _list_engine_files(place) == {"member"}
    assert _read_data(place) == "new"
    place.clean_up()
    assert _read_data(place) == "new"


@pytest.mark.parametrize("left", ["survivor", "recovered"])
def test_undeletable_file_left_by_a_quorum_recovery_is_reported_with_its_path(
    place: RecoveryDirectory, left: str
):
    """A leftover path would block quorum recovery, so the operator must be told to remove it."""
    stubborn = place.config.engine_dir / left
    stubborn.write_text("no directory")
    with pytest.raises(Unavailable, match=str(stubborn)):
        place.clean_up()
    stubborn.unlink()
    place.clean_up()
    assert _list_engine_files(place) == {"member"}


def test_half_copied_etcd_data_from_a_crashed_quorum_recovery_is_never_used(
    place: RecoveryDirectory,
):
    """Quorum recovery works on a copy of etcd's data, and a crash can leave that copy half written.
    A manager that fell back on the copy would start with incomplete data.
    """
    _write_data(place.recovered, "half")
    shutil.rmtree(place.member)
    place.clean_up()
    assert not place.member.exists()


def test_lack_of_disk_space_is_reported_before_recovery_copies_any_data(
    place: RecoveryDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    place.require_space()
    with (place.member / "member" / "wal").open("wb") as file:
        file.write(bytes(1 << 20))
    usage = shutil.disk_usage(place.config.engine_dir)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: usage._replace(free=1 << 20))
    with pytest.raises(Conflict, match="free disk space first"):
        place.require_space()


def test_deleting_quorum_recovery_leftovers_tolerates_a_missing_etcd_data_directory(
    place: RecoveryDirectory,
):
    shutil.rmtree(place.config.engine_dir)
    place.clean_up()
    assert not place.config.engine_dir.exists()
