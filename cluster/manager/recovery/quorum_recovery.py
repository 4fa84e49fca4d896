"""`strongroom store recover-quorum`: one surviving manager continues alone, as a new cluster.

The command is for a cluster that has permanently lost a majority of its managers. Recent writes may
be lost with them, so an operator has to confirm. The steps are:

1. Stop etcd, and copy its data directory from `member/` to `survivor/`.
2. Open `survivor/` as a single-member cluster. Copy its records into a new etcd in `recovered/`,
make the copy durable (see `storage.copy_target`), and verify it.
3. Start a new incarnation in `recovered/`.
4. Rename `member/` to `given-up/`. This makes the recovery final.

`RecoveryDirectory.clean_up` then renames `recovered/` to `member/`, and deletes the old data. It
also runs at the next startup, in case of a crash. If step 4 was not reached, it deletes the copies
instead, and the manager is still without a quorum.

The new cluster has new record encryption keys, no other managers and no join tokens. The etcd
cluster id changes, so old members cannot connect.

One of the lost writes may have revoked somebody's access. Step 3 therefore suspends all
operators, nodes and other rights, such as team memberships, until they are admitted. Source:
ADR 0015, etcd's disaster recovery.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog

from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.policy import Action, Resource, authorize
from strongroom.cluster.control.rules.identity.root_key import replace_root_key
from strongroom.cluster.control.rules.rights.waiting_rights import suspend_members
from strongroom.cluster.host.durable import flush_directory
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.host.tracebacks import describe_failure
from strongroom.cluster.manager.recovery.suspending import (
    commit_in_batches,
    suspend_and_list_rights,
)
from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.manager.storage.copy_target import CopyTarget
from strongroom.cluster.manager.storage.migration import NewIncarnation
from strongroom.cluster.manager.storage.space_estimates import require_free_space
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.admin import Review
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import SealFileContents, UnlockKeyHalf
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.migration import StoreCopy, engine_source, keyring_for_copy
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import name_id
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Remove, Replace, Step, Write
from strongroom.cluster.store.view import View

log = structlog.get_logger(__name__)

_BLOCK: Final = 512
SPARE_BYTES: Final = 80 * 1024**2
"""The free disk space that a recovery needs in addition to the copies of etcd's data.

etcd allocates its log file in advance, and needs some room to restart.
"""
COPIES: Final = 2
"""The number of copies of etcd's data directory that a quorum recovery makes."""

QUORUM_POLL_S: Final = 1.5
"""The timeout for checking whether etcd has a quorum.

It is long enough for two leader elections.
"""
START_S: Final = 15.0
POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class RecoveryDirectory:
    """The paths and file operations of a quorum recovery in the storage engine's directory."""

    config: Config

    @property
    def member(self) -> Path:
        """The data directory of the manager's regular etcd member."""
        return self.config.engine_dir / engine_start.MEMBER_DIR

    @property
    def survivor(self) -> Path:
        """The temporary copy of etcd's data directory from which a recovery reads the records."""
        return self.config.engine_dir / "survivor"

    @property
    def recovered(self) -> Path:
        """The new etcd data directory that a recovery builds to replace the regular directory."""
        return self.config.engine_dir / "recovered"

    @property
    def given_up(self) -> Path:
        """The path to which the old etcd data directory is moved when a recovery is committed."""
        return self.config.engine_dir / "given-up"

    def require_space(self, what: str = "the recovery", copies: int = COPIES) -> None:
        """Raise Conflict unless the disk has room for more copies of etcd's data directory.

        `copies` says how many. `what` names the operation in the error message.
        """
        member_bytes = 0
        for path in self.member.rglob("*"):
            with suppress(FileNotFoundError):  # a running member deletes old logs
                member_bytes += path.lstat().st_blocks * _BLOCK
        require_free_space(what, copies * member_bytes + SPARE_BYTES, self.config.engine_dir)

    def begin(self) -> None:
        """Copy etcd's data directory to the path `survivor`. etcd must already be stopped."""
        self.clean_up()
        shutil.copytree(self.member, self.survivor)

    def decide(self) -> None:
        """Make the recovery final, by renaming etcd's old data directory to `given-up`.

        A crash before the rename leaves the old data in use. After it, the recovered data are used.
        Both the old and the new etcd must already be stopped, and the new one must be durable.
        """
        flush_directory(self.config.engine_dir)
        self.member.rename(self.given_up)
        flush_directory(self.config.engine_dir)

    def clean_up(self) -> None:
        """Tidy up etcd's directories after a quorum recovery, even an interrupted recovery.

        If the recovery was made final, its data replace the old data. Otherwise its data are
        deleted. The call is idempotent. It blocks, so run it in a thread.

        Raises Unavailable if a directory cannot be deleted. Such a directory still holds encrypted
        records, and would obstruct a recovery.
        """
        if not self.config.engine_dir.is_dir():
            return
        _remove(self.survivor)
        if self.member.exists() and self.recovered.exists():
            log.warning("quorum.recovery_wiped")
            _remove(self.recovered)
        elif self.given_up.exists() and self.recovered.exists():
            self.recovered.rename(self.member)
            flush_directory(self.config.engine_dir)
        if self.member.exists() and self.given_up.exists():
            self._remove_old_data()

    def _remove_old_data(self) -> None:
        """Delete the storage engine's old data once a recovery is final.

        A migration to etcd may have left an SQLite file, which is deleted too. The file records the
        old etcd cluster's id, so the manager would refuse to start with the new cluster.

        `given-up/` is deleted last, because its presence shows that the cleanup is unfinished.
        """
        for path in self.config.engine_dir.glob(f"{engine_start.SQLITE_FILE}*"):
            path.unlink()
        flush_directory(self.config.engine_dir)
        # Renamed first, because a partly deleted `given-up` would still mark a state.
        leftover = self.survivor
        self.given_up.rename(leftover)
        _remove(leftover)


def _remove(top: Path) -> None:
    if not top.exists():
        return
    try:
        shutil.rmtree(top)
    except OSError as error:
        raise errors.Unavailable(
            f"{top} is left over from a recovery and cannot be removed: {error.strerror}; "
            "remove it, then try again"
        ) from None


@dataclass(frozen=True, slots=True)
class Loss:
    """What a surviving manager knows after the cluster has lost a majority of its managers."""

    own: str
    """The etcd peer address (host:port) of this surviving manager."""
    voters: tuple[str, ...]
    unreachable: tuple[str, ...]
    """The peer addresses (host:port) of the voting etcd members that do not respond.

    Their managers may be destroyed, down, locked or disconnected.
    """
    revision: int
    """The newest revision in this manager's etcd, or 0 if unknown.

    It is unknown if etcd was restarted after the quorum was lost.
    """


async def inspect_loss(config: Config, started: engine_start.StartedEngine) -> Loss:
    """Confirm that the quorum is lost, and return which voting etcd members are unreachable.

    Raises Conflict if a majority is reachable, PermissionDenied if another manager has already
    recovered the cluster, and WrongEngine if the storage engine is SQLite.
    """
    if started.member is None:
        raise errors.WrongEngine("this cluster runs on SQLite: its one manager needs no quorum")
    # The quorum is checked first, because a newly started engine has not read all members yet.
    has_quorum = await _has_quorum(started)
    voters = await _fetch_voters(started)
    await engine_start.require_not_superseded(started)
    if config.peer_address not in voters:
        raise errors.Conflict(
            f"this manager's member does not vote at {config.peer_address}; recover on one that "
            "does, or if this one moved, restart it with the address that it had: set `advertise` "
            "in manager.toml, or pass --advertise"
        )
    up = await engine_start.find_reachable(voters)
    unreachable = tuple(address for address in voters if address not in up)
    if has_quorum or len(voters) - len(unreachable) > len(voters) // 2:
        raise errors.Conflict(
            "a majority of the managers answers: the quorum is not lost; wait for it, and remove "
            "managers that will not come back with `strongroom manager rm`"
        )
    return Loss(config.peer_address, voters, unreachable, await _fetch_revision(started))


async def _fetch_voters(started: engine_start.StartedEngine) -> tuple[str, ...]:
    """Return the peer addresses of etcd's voting members, waiting if etcd is still starting."""
    try:
        async with asyncio.timeout(START_S):
            while True:
                try:
                    return await started.voters()
                except errors.Unavailable:
                    await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise errors.Unavailable("etcd does not answer; see its log in the run directory") from None


async def _fetch_revision(started: engine_start.StartedEngine) -> int:
    try:
        return (await started.engine.status()).revision
    except errors.ClusterError:
        return 0


async def _has_quorum(started: engine_start.StartedEngine) -> bool:
    try:
        async with asyncio.timeout(QUORUM_POLL_S):
            await started.engine.barrier()
    except errors.ClusterError, TimeoutError:
        return False
    return True


@dataclass(slots=True)
class Recovery:
    """Performs a quorum recovery on a surviving manager whose etcd has been stopped.

    Call `run` only once.
    """

    config: Config
    contents: SealFileContents
    clock: Clock
    entropy: Entropy
    voters: tuple[str, ...]
    """The peer addresses (host:port) of all voting etcd members before the recovery."""
    unlock_key: UnlockKeyHalf | None = None
    """The public part of the key that unlocked this manager.

    The recovery disables all other unlock keys until an admin confirms them. One of them may have
    been removed recently, without this manager learning of it.
    """
    review: Review | None = field(default=None, init=False)
    """The rights, operators and nodes that an admin should check after the recovery.

    `run` sets this field.
    """
    place: RecoveryDirectory = field(init=False)
    _running: list[engine_start.StartedEngine | CopyTarget] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.place = RecoveryDirectory(self.config)

    async def run(self) -> AsyncIterator[str]:
        """Perform the quorum recovery, yielding progress messages.

        The manager's old data are not replaced until the last step. Raises Conflict if this manager
        was being removed or a majority became reachable again. Raises IntegrityError if the copied
        records differ from the originals or do not match the audit log. Errors from etcd propagate.
        """
        yield "copying the engine's data"
        await _run_to_completion(self.place.begin)
        yield "opening the copy without the other managers"
        source = await self._start(self.place.survivor.name, alone=True, syncs=False)
        self._running.append(source)
        await engine_start.wait_for_engine(source, engine_start.OPEN_S)
        keyring = await self._load_keyring(source)
        fresh = keyring_for_copy(keyring, self.entropy)
        yield "starting a new engine"
        target = CopyTarget(partial(self._start, self.place.recovered.name), self.place.recovered)
        self._running.append(target)
        copy = StoreCopy(
            engine_source(source.engine, keyring), await target.open(), keyring, fresh, self.entropy
        )
        async for step in copy.steps(self.contents.root_key, target.make_durable):
            yield step
        new = NewIncarnation(
            self.contents,
            self.config.peer_address,
            self.clock,
            self.entropy,
            is_complete=False,
        )
        store = await new.open(copy.target, fresh)
        try:
            self.review = await self._suspend_rights(store)
            incarnation = await new.begin_in(store, self._incarnation_write)
        finally:
            await store.close()
        await self.stop()
        yield "switching to the new engine"
        await self._commit()
        log.warning("quorum.recovered", incarnation=f"{incarnation.counter}.{incarnation.unique}")

    async def _suspend_rights(self, store: SealedStore) -> Review:
        await commit_in_batches(store, map(Remove, store.view.join_tokens.values()))
        await commit_in_batches(store, suspend_members(store.view, retains_serials=True))
        # If that key was removed meanwhile, nothing shows which of the others the operator has.
        opened_with = None if self.unlock_key is None else self.unlock_key.public_key
        valid = next((k for k in store.cluster.unlock_keys if k.public_key == opened_with), None)
        rights = await suspend_and_list_rights(store, self.clock.now_s(), valid)
        # The lost managers' disks have the root key, and a key's removal may be lost with them.
        await store.commit(Write((replace_root_key(store.view),)))
        nodes = (stored.record for stored in store.view.nodes.values())
        return Review(
            rights=list(rights),
            operators=[],
            unlock_keys=[key.name for key in store.cluster.unlock_keys],
            waiting_nodes=sorted(node.name for node in nodes if node.waits),
        )

    async def _commit(self) -> None:
        """Switch to the recovered etcd data, unless a majority of managers is reachable again.

        In that case Conflict is raised, because the switch would split the cluster in two.
        """
        others = [address for address in self.voters if address != self.config.peer_address]
        if len(await engine_start.find_reachable(others)) > len(self.voters) // 2:
            raise errors.Conflict(
                "a majority of the managers answers again: the quorum is not lost, and nothing "
                "was changed"
            )
        await _run_to_completion(self.place.decide)

    async def stop(self) -> None:
        """Stop the engines that the recovery started."""
        while self._running:
            await self._running.pop().stop()

    async def _start(
        self, name: str, *, alone: bool = False, syncs: bool
    ) -> engine_start.StartedEngine:
        return await engine_start.start_private(
            self.config,
            name,
            self.clock,
            self.entropy,
            # etcd derives its cluster id from the first member's address and this token. With the
            # old token, the first manager of a cluster would get the old id again.
            cluster_token=f"{self.contents.cluster_id}.{self.entropy.id()}",
            alone=alone,
            syncs=syncs,
        )

    async def _load_keyring(self, source: engine_start.StartedEngine) -> Keyring:
        wrapped = await load_wrapped_keyring(source.engine)
        if wrapped is None:
            raise errors.IntegrityError("the survivor's store is empty; recover on another manager")
        keyring, self.contents = engine_start.open_keyring(self.contents, wrapped)
        return keyring

    def _incarnation_write(self, view: View, steps: list[Step]) -> Write:
        _require_not_removed(view, self.contents.manager_id)
        detail = f"{self.config.name} alone; writes that only others held are lost"
        detail += "; operators and nodes wait for admission"
        cluster, now = Resource("cluster"), self.clock.now()
        entry = authorize(LOCAL_ROOT, Action.QUORUM_RECOVER, cluster, now, detail)
        steps = [*steps, *_list_manager_removals(view, self.contents.manager_id)]
        return Write(tuple(steps), (entry,))


def _require_not_removed(view: View, manager_id: str) -> None:
    """Raise Conflict if the surviving manager `manager_id` is removed or marked for removal.

    The recovered cluster would otherwise remove its only manager.
    """
    state = view.managers.rows[manager_id].record.state
    if state in {ManagerState.REMOVING, ManagerState.REMOVED}:
        raise errors.Conflict(
            "this manager was being removed from the cluster, and nothing was changed; recover on "
            "another one that survived, or bring one back"
        )


def _list_manager_removals(view: View, manager_id: str) -> list[Step]:
    """Return the store changes that remove all managers except `manager_id`.

    The changes also invalidate the removed managers' certificates.
    """
    steps: list[Step] = []
    for stored in view.managers.values():
        record = stored.record
        if record.id == manager_id or record.state is ManagerState.REMOVED:
            continue
        removed = msgspec.structs.replace(
            record, state=ManagerState.REMOVED, serials=(), pending=None
        )
        steps.append(Replace(stored, removed))
        name_entry = view.names.get(name_id(Kind.MANAGER, record.name))
        if name_entry is not None and name_entry.record.owner == record.id:
            steps.append(Remove(name_entry))
    return steps


async def _run_to_completion(work: Callable[[], None]) -> None:
    """Run blocking work in a thread, and wait for its end even if cancelled.

    A thread cannot be cancelled, and the caller's next step works on the same files.
    """
    thread = asyncio.create_task(asyncio.to_thread(work))
    try:
        await asyncio.shield(thread)
    except asyncio.CancelledError:
        await asyncio.wait({thread})
        raise


async def run_recovery(
    recovery: Recovery, old: engine_start.StartedEngine, report: Callable[[str], None]
) -> tuple[engine_start.StartedEngine, Exception | None]:
    """Stop the running etcd (`old`), run `recovery`, and start etcd again.

    Returns `(restarted etcd, error or None)`. If the recovery fails before it is final, etcd
    restarts with the old data. Cancellation leaves etcd stopped.
    """
    await old.stop()
    failure: Exception | None = None
    try:
        async for step in recovery.run():
            report(step)
    except Exception as error:  # noqa: BLE001  # after any error the manager waits for a quorum
        log.warning(
            "quorum.recovery_failed", error=type(error).__name__, trace=describe_failure(error)
        )
        known = isinstance(error, errors.ClusterError)
        failure = (
            error if known else errors.Unavailable("the recovery failed; see the manager's log")
        )
    finally:
        await recovery.stop()
    await asyncio.to_thread(recovery.place.clean_up)
    following = await engine_start.start_engine(
        recovery.config, "etcd", recovery.contents, recovery.clock, recovery.entropy
    )
    return following, failure
