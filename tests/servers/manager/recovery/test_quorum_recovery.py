"""A survivor continues alone, whatever a crash left of its directory."""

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
from tests.harness.components.stores import sqlite_lab
from tests.harness.network.ports import free_ports
from tests.servers.manager.two_managers import YES, Two, _config, lifecycle, two

__all__ = ["two"]  # fixtures

PATIENCE_S = 240.0
NOT_YET = frozenset({"stopping the listeners", "copying the engine's data"})
"""Steps before the first write to the disk."""
AFTER_THE_SWITCH = frozenset({"rights are suspended", "opening the store"})


async def _unlock_alone(life: Lifecycle, two: Two) -> None:
    """Unlock a manager without a quorum, as with --detach, and check that it waits for one."""
    steps = life.unlock(UnlockRequest(unlock_key=two.key))
    async with asyncio.timeout(PATIENCE_S):
        async for step in steps:
            if step.get("step", "") == "waiting for quorum, 1 of 2":
                return
    pytest.fail("there was a quorum")


async def _unlock(life: Lifecycle, two: Two) -> None:
    async with asyncio.timeout(PATIENCE_S):
        async for _ in life.unlock(UnlockRequest(unlock_key=two.key)):
            pass


async def _recover(life: Lifecycle) -> list[str]:
    async with asyncio.timeout(PATIENCE_S):
        return [step.get("step", "") async for step in life.recover_quorum(YES)]


def _kept(life: Lifecycle) -> bytes:
    assert life.state is State.SERVING
    assert life.health() == (True, "")
    opened = life.serving().store.open_value("s", 1)  # type: ignore[arg-type]  # plain ids
    return opened.reveal()


@pytest.mark.threat("T-52")
async def test_survivor_continues_alone_and_old_members_refuse_to_serve(two: Two) -> None:
    """It serves its data in a new incarnation without the others. An old member that comes back
    notices the recovery and refuses to serve."""
    async with lifecycle(two.survivor) as life:
        await _unlock_alone(life, two)
        waiting = asyncio.create_task(_unlock(life, two))  # another client, without --detach
        said = await _recover(life)
        await waiting
        assert said[0] == "stopping the listeners"
        assert "switching to the new engine" in said
        assert _kept(life) == b"kept"
        store = life.serving().store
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
        waiting_rights = [one["id"] for one in rights_rules.list_all(store.view)]
        assert waiting_rights == [
            "sign-on",
            "team/red/group/dev",
            "recovery-key/k",
            "unlock-key/bob",
        ]
        assert store.view.sign_on.get(SIGN_ON_ID) is None
        assert store.view.teams_with("", ["dev"]) == ()
        with pytest.raises(Conflict, match="the quorum is not lost"):
            await life.lost_quorum()
        second = await two.start_lost()
        try:
            async with asyncio.timeout(PATIENCE_S):
                assert "recovered without this manager" in await _until_refused(second)
        finally:
            await second.stop()
    async with lifecycle(two.survivor) as life:
        await _unlock(life, two)
        assert _kept(life) == b"kept"


async def _until_refused(second: StartedEngine) -> str:
    """Return the error that the old member gets."""
    while True:
        try:
            await require_not_superseded(second)
        except PermissionDenied as error:
            return error.message
        await asyncio.sleep(0.05)


async def test_voters_that_come_back_serve_again(two: Two) -> None:
    """The control: both old voters come back, and both serve."""
    async with lifecycle(two.survivor) as life:
        second = await two.start_lost()
        try:
            await _unlock(life, two)
            assert _kept(life) == b"kept"
            await require_not_superseded(second)
            with pytest.raises(Conflict, match="the quorum is not lost"):
                await _recover(life)
            assert _kept(life) == b"kept"
        finally:
            await second.stop()


async def test_failed_recovery_leaves_the_manager_waiting(two: Two) -> None:
    """The recovery can be repeated, as the next test shows."""
    obstacle = two.survivor.run_dir / "recovered"
    async with lifecycle(two.survivor) as life:
        await _unlock_alone(life, two)
        obstacle.write_text("the new engine runs in a directory of this name")
        with pytest.raises(Unavailable, match="see the manager's log"):
            await _recover(life)
        assert life.state is State.STARTING
        assert two.lost.peer_address in await _unreachable(life)
        assert not RecoveryDirectory(two.survivor).survivor.exists()


async def _unreachable(life: Lifecycle) -> str:
    """Return the unreachable voters, once the restarted engine knows them."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            try:
                return str((await life.lost_quorum())["unreachable"])
            except Conflict:
                await asyncio.sleep(0.05)


async def test_interruption_at_every_step_leaves_the_old_or_the_new_state(two: Two) -> None:
    """The process ends after each step in turn, and the recovery is repeated."""
    place = RecoveryDirectory(two.survivor)
    request = RecoverRequest(data_may_be_lost=True, await_admission=True)
    step, ended = 0, False
    while not ended:
        said: list[str] = []
        async with lifecycle(two.survivor) as life:
            await _unlock_alone(life, two)
            async for one in life.recover_quorum(request):
                said.append(one.get("step", ""))
                if len(said) > step:
                    break
            await life._changes.background.stop()
        ended = place.given_up.exists() or said[-1] in AFTER_THE_SWITCH
        if not ended and said[-1] not in NOT_YET:
            assert place.survivor.exists(), said
        step += 1
    assert step > 5
    async with lifecycle(two.survivor) as life:
        await _unlock(life, two)
        assert _kept(life) == b"kept"
        assert life.serving().store.incarnation.counter > two.before.counter
        assert life.serving().store.view.operators["ada"].record.waits
        assert {path.name for path in two.survivor.engine_dir.iterdir()} == {"member"}


async def test_nothing_is_recovered_without_consent_or_cause(tmp_path: Path) -> None:
    config = replace(_config(tmp_path, "m1"), etcd=None)
    async with lifecycle(config) as life:
        with pytest.raises(InvalidRequest):
            life.recover_quorum(RecoverRequest(data_may_be_lost=False))
        with pytest.raises(ClusterError):
            await life.lost_quorum()
        csr = make_csr(new_key())
        key = life.new_unlock_key()
        await life.init(
            InitRequest(
                unlock_key=key,
                engine="sqlite",
                trust_domain="test.strongroom",
                operator="ada",
                csr=csr,
            )
        )
        with pytest.raises(WrongEngine):
            await _recover(life)
        assert life.state is State.SERVING


# --- committing ----------------------------------------------------------------------------------


def _recovery(base: Path, *others: str) -> Recovery:
    """Return a recovery that is ready to be committed."""
    config = replace(_config(base, "m1"), etcd=None)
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
async def _answering(count: int) -> AsyncIterator[list[str]]:
    """Yield `count` addresses that accept connections, as those of members do."""
    ports = free_ports(count)
    servers = [await asyncio.start_server(lambda _, w: w.close(), "127.0.0.1", p) for p in ports]
    try:
        yield [f"127.0.0.1:{port}" for port in ports]
    finally:
        for server in servers:
            server.close()


async def test_recovery_stops_if_a_majority_came_back(tmp_path: Path) -> None:
    async with _answering(2) as others:
        recovery = _recovery(tmp_path, *others)
        with pytest.raises(Conflict, match="answers again"):
            await recovery._commit()
    assert recovery.place.member.exists()
    assert not recovery.place.given_up.exists()


async def test_recovery_continues_if_only_one_voter_came_back(tmp_path: Path) -> None:
    """The control: one of three voters is no majority."""
    (gone,) = free_ports(1)
    async with _answering(1) as others:
        recovery = _recovery(tmp_path, *others, f"127.0.0.1:{gone}")
        await recovery._commit()
    assert recovery.place.given_up.exists()


@pytest.mark.parametrize("state", list(ManagerState))
async def test_manager_that_is_being_removed_cannot_recover(
    tmp_path: Path, seed: int, state: ManagerState
) -> None:
    recovery = _recovery(tmp_path)
    record = ManagerRecord(
        id="m1-id", name="m1", state=state, api_address="a", join_address="j", peer_address="p",
        joined_at=0.0,
    )  # fmt: skip
    async with sqlite_lab(tmp_path, seed) as lab:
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
    _hold(place.member, "old")
    return place


def _hold(directory: Path, content: str) -> None:
    (directory / "member").mkdir(parents=True)
    (directory / "member" / "db").write_text(content)


def _held(place: RecoveryDirectory) -> str:
    return (place.member / "member" / "db").read_text()


def _names(place: RecoveryDirectory) -> set[str]:
    return {path.name for path in place.config.engine_dir.iterdir()}


def test_copy_does_not_share_files(place: RecoveryDirectory) -> None:
    place.begin()
    (place.survivor / "member" / "db").write_text("changed by who read it")
    assert _held(place) == "old"


@pytest.mark.parametrize("left", [("survivor",), ("survivor", "recovered"), ("recovered",)])
def test_uncommitted_recovery_is_deleted(place: RecoveryDirectory, left: tuple[str, ...]) -> None:
    for name in left:
        _hold(place.config.engine_dir / name, "half")
    place.clean_up()
    assert _names(place) == {"member"}
    assert _held(place) == "old"


def _committed(place: RecoveryDirectory) -> Iterator[None]:
    """Do the steps of `decide` and `settle`, pausing wherever a crash is possible."""
    _hold(place.recovered, "new")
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
def test_committed_recovery_is_finished(place: RecoveryDirectory, crash: int) -> None:
    """After a crash at any step. An old SQLite file is removed too, because its tombstone names the
    old etcd cluster."""
    (place.config.engine_dir / SQLITE_FILE).write_text("a tombstone")
    steps = _committed(place)
    for _ in range(crash + 1):
        next(steps)
    place.clean_up()
    assert _names(place) == {"member"}
    assert _held(place) == "new"
    place.clean_up()
    assert _held(place) == "new"


@pytest.mark.parametrize("left", ["survivor", "recovered"])
def test_leftover_that_cannot_be_removed_is_named(place: RecoveryDirectory, left: str) -> None:
    """It would block the next step. Once an operator has removed it, `settle` works."""
    stubborn = place.config.engine_dir / left
    stubborn.write_text("no directory")
    with pytest.raises(Unavailable, match=str(stubborn)):
        place.clean_up()
    stubborn.unlink()
    place.clean_up()
    assert _names(place) == {"member"}


def test_incomplete_copy_never_replaces_missing_data(place: RecoveryDirectory) -> None:
    """A copy is only used after `decide`. Otherwise the manager reports that its data are gone."""
    _hold(place.recovered, "half")
    shutil.rmtree(place.member)
    place.clean_up()
    assert not place.member.exists()


def test_small_disk_is_reported_before_anything_is_copied(
    place: RecoveryDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    place.require_space()
    with (place.member / "member" / "wal").open("wb") as file:
        file.write(bytes(1 << 20))
    usage = shutil.disk_usage(place.config.engine_dir)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: usage._replace(free=1 << 20))
    with pytest.raises(Conflict, match="free disk space first"):
        place.require_space()


def test_settle_without_an_engine_does_nothing(place: RecoveryDirectory) -> None:
    shutil.rmtree(place.config.engine_dir)
    place.clean_up()
    assert not place.config.engine_dir.exists()
