"""`strongroom store migrate`: moves a single manager's store from SQLite to etcd.

    step                             a crash afterwards leaves
    1 mark set, etcd started         SQLite in use; the next start deletes the imported data
    2 records copied and compared    the same
    3 new incarnation in the copy    the same
    4 tombstone in SQLite            etcd in use, whatever the configuration says

The tombstone holds etcd's cluster id, so that no other etcd data are taken for the copy. The
manager does not serve meanwhile, so nothing else writes to the store. `store.migration` copies the
records.

`NewIncarnation` serves a recovery and a restore too. Revisions start again in a copy, so the
incarnation is raised: agents and commands follow the higher one and never return to a lower one
(ADR 0006). It first checks that the copy matches its audit; the caller adds its own changes.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec
import structlog

from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.policy import Action, Resource, authorize
from strongroom.cluster.control.rules.restored import PAUSE_ID
from strongroom.cluster.durable import flush_directory
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.engine.sqlite_file import tombstone_of
from strongroom.cluster.manager.engine_start import (
    MEMBER_DIR,
    SQLITE_FILE,
    StartedEngine,
    check_etcd,
    engine_answers,
    engine_kind,
    has_member_log,
    open_keyring,
    start_engine,
)
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    IntegrityError,
    Unavailable,
    WrongEngine,
)
from strongroom.cluster.protocol.ids import Incarnation, ManagerId
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.seal.keyring import FORMAT_2, Keyring
from strongroom.cluster.seal.unlock import SealFileContents
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.migration import (
    Fingerprint,
    StoreCopy,
    engine_source,
    keyring_for_copy,
)
from strongroom.cluster.store.records import CHECKPOINT_ID, CLUSTER_ID, NameRecord, NodeState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import summarize_chains
from strongroom.cluster.store.steps import Create, Replace, Step, Write
from strongroom.cluster.store.view import View
from strongroom.cluster.system import Clock, Entropy

log = structlog.get_logger(__name__)

IMPORT_MARK: Final = "importing"
STEPS_PER_WRITE: Final = 40


@dataclass(frozen=True, slots=True)
class NewIncarnation:
    """A new incarnation of one manager's store."""

    contents: SealFileContents
    peer_address: str
    """host:port of this manager's engine member in the new incarnation."""
    clock: Clock
    entropy: Entropy
    is_complete: bool = True
    """Whether the copy has every write. If not, nodes may have versions that it does not know."""
    pauses_rotations: bool = False
    """Whether the cluster that was copied may still run; see `control.rules.restored`."""

    async def begin(
        self, engine: Engine, keyring: Keyring, write: Callable[[View, list[Step]], Write]
    ) -> Incarnation:
        """Write the new incarnation into a copy and return it.

        `write` receives the steps that every new incarnation needs, and returns the whole write.
        Raises IntegrityError if the copy does not match its audit.
        """
        store = await self.open(engine, keyring)
        try:
            return await self.begin_in(store, write)
        finally:
            await store.close()

    async def begin_in(
        self, store: SealedStore, write: Callable[[View, list[Step]], Write]
    ) -> Incarnation:
        """Do the same in a store that `open` returned; it has this manager's record."""
        if not self.is_complete:
            resets = self._reset_outdated(store.view)
            while steps := tuple(islice(resets, STEPS_PER_WRITE)):
                await store.commit(Write(steps))
        skips = not self.is_complete and store.keyring.format >= FORMAT_2
        await store.update(lambda view: write(view, self._steps(view, skips=skips)))
        await store.barrier()
        return store.incarnation

    async def open(self, engine: Engine, keyring: Keyring) -> SealedStore:
        """Open a copy for this manager's changes; the caller closes it. Raises IntegrityError if it
        does not match its audit."""
        store = await SealedStore.open(
            engine,
            keyring,
            root_key=self.contents.root_key,
            manager_id=ManagerId(self.contents.manager_id),
            boot=self.entropy.id(),
            clock=self.clock,
            entropy=self.entropy,
        )
        try:
            await _require_intact(store)
        except BaseException:
            await store.close()
            raise
        return store

    def _reset_outdated(self, view: View) -> Iterator[Step]:
        """Yield the steps that forget the nodes' states, and that skip the numbers of lost versions
        in format 1, whose cluster record cannot do so."""
        now_s, replaced = self.clock.now_s(), msgspec.structs.replace
        for status in list(view.node_statuses.values()):
            yield Replace(status, replaced(status.record, state=NodeState.UNKNOWN, since=now_s))
        if view.format < FORMAT_2:
            first = after_lost(view, now_s)
            for secret in list(view.secrets.values()):
                yield Replace(secret, replaced(secret.record, next_number=first))
        if self.pauses_rotations and view.names.get(PAUSE_ID) is None:
            yield Create(NameRecord(id=PAUSE_ID, owner=str(now_s)))

    def _steps(self, view: View, *, skips: bool) -> list[Step]:
        now = self.clock.now()
        cluster = view.cluster.rows[CLUSTER_ID]
        manager = view.managers.rows[self.contents.manager_id]
        renewed = msgspec.structs.replace(
            cluster.record,
            incarnation_counter=max(cluster.record.incarnation_counter + 1, int(now.timestamp())),
            incarnation_unique=self.entropy.id(),
            root_key_since=0,
            first_version=after_lost(view, now.timestamp())
            if skips
            else cluster.record.first_version,
            previous_incarnation=(
                str(cluster.record.incarnation) if view.format >= FORMAT_2 else ""
            ),
        )
        moved = msgspec.structs.replace(manager.record, peer_address=self.peer_address)
        steps: list[Step] = [Replace(cluster, renewed), Replace(manager, moved)]
        checkpoint = view.audit_checkpoints.get(CHECKPOINT_ID)
        if checkpoint is not None:
            # Revisions start again, so every copied link counts as later than the checkpoint.
            steps.append(
                Replace(checkpoint, msgspec.structs.replace(checkpoint.record, revision=0))
            )
        return steps


async def _require_intact(store: SealedStore) -> None:
    faults = [*store.view.faults, *(await summarize_chains(store)).wrong]
    if faults:
        raise IntegrityError(
            f"stored data of kind {faults[0][0]} failed their integrity check; "
            "see docs/how-to/audit.md#integrity"
        )


def after_lost(view: View, now_s: float) -> int:
    """Return a number above those of all versions, the lost ones too.

    A node that has version 3 of the lost store would not fetch another version 3. No secret gets
    more than one version a second, so the cluster's age is above the number of lost ones. It also
    differs each time that the same backup is restored.
    """
    cluster = view.cluster.rows[CLUSTER_ID].record
    known = max((stored.record.next_number for stored in view.secrets.values()), default=1)
    age_s = max(1, int(now_s - cluster.created_at))
    return max(known, cluster.first_version) + age_s


class Tombstone(msgspec.Struct, frozen=True):
    """The note in SQLite that its store has moved, and to which etcd cluster."""

    engine_cluster: str
    """etcd's cluster id, in hex."""
    incarnation: str
    count: int
    digest: str
    at: float


def settle_import(config: Config) -> None:
    """Clean the engine's directory up after the last migration. Blocking.

    Raises Conflict if there are data of both engines that no migration left.
    """
    mark = config.engine_dir / IMPORT_MARK
    sqlite = config.engine_dir / SQLITE_FILE
    if not sqlite.exists():
        return
    if tombstone_of(sqlite) is not None:
        mark.unlink(missing_ok=True)
    elif mark.exists():
        log.warning("store.import_wiped")
        shutil.rmtree(config.engine_dir / MEMBER_DIR, ignore_errors=True)
        mark.unlink()
    elif has_member_log(config):
        raise Conflict(
            "the engine's directory holds data of both SQLite and etcd, and no migration is in "
            "progress; keep those of the engine in use and move the others away"
        )


def parse_tombstone(text: str) -> Tombstone:
    """Parse a tombstone. Raises IntegrityError."""
    try:
        return msgspec.json.decode(text, type=Tombstone)
    except UNDECODABLE:
        raise IntegrityError(
            "the store was migrated to etcd, but the record of it in store.db is damaged; restore "
            "that file"
        ) from None


async def check_migrated_to(config: Config, started: StartedEngine) -> None:
    """Raise IntegrityError if this is not the etcd cluster that the store was migrated to."""
    text = await asyncio.to_thread(tombstone_of, config.engine_dir / SQLITE_FILE)
    if text is None or started.etcd is None:
        return
    if (await started.engine.status()).cluster_id != parse_tombstone(text).engine_cluster:
        raise IntegrityError(
            "the engine's data are not those that the store was migrated to; restore those, or "
            "remove this manager and join a new one"
        )


async def require_migratable(config: Config, started: StartedEngine) -> SqliteEngine:
    """Return the engine to migrate. Raises WrongEngine, Unavailable, before anything is changed."""
    if not isinstance(started.engine, SqliteEngine):
        raise WrongEngine("this cluster runs on etcd already")
    await check_etcd(config)
    return started.engine


@dataclass(slots=True)
class Migration:
    """One migration; after `run`, `started` is the new engine."""

    config: Config
    contents: SealFileContents
    source: SqliteEngine
    clock: Clock
    entropy: Entropy
    started: StartedEngine | None = None

    async def run(self) -> AsyncIterator[str]:
        """Migrate the store and yield the steps. SQLite holds the store until its tombstone exists.

        Raises the engines' errors, and IntegrityError if the copy differs from the store or does
        not match its audit.
        """
        yield "starting etcd"
        await asyncio.to_thread(self._begin_import)
        self.started = await start_engine(
            self.config, "etcd", self.contents, self.clock, self.entropy
        )
        target = self.started.engine
        await engine_answers(self.started)
        yield "reading the store"
        keyring = await self._keyring()
        fresh = keyring_for_copy(keyring, self.entropy)
        source = engine_source(self.source, keyring)
        copy = StoreCopy(source, target, keyring, fresh, self.entropy)
        async for step in copy.steps(self.contents.root_key):
            yield step
        incarnation = await self._begin_incarnation(target, fresh)
        yield "switching to etcd"
        await self._commit(target, incarnation, copy.copied)

    def _begin_import(self) -> None:
        """Set the mark, which makes the next start delete the copy, before there is a copy."""
        shutil.rmtree(self.config.engine_dir / MEMBER_DIR, ignore_errors=True)
        (self.config.engine_dir / IMPORT_MARK).touch(mode=0o600)
        flush_directory(self.config.engine_dir)

    async def _keyring(self) -> Keyring:
        wrapped = await load_wrapped_keyring(self.source)
        if wrapped is None:
            raise IntegrityError("the store is empty although this manager has a seal file")
        keyring, self.contents = open_keyring(self.contents, wrapped)
        return keyring

    async def _begin_incarnation(self, target: Engine, keyring: Keyring) -> str:
        """Write the new incarnation into the copy, and return it as text."""
        new = NewIncarnation(self.contents, self.config.peer_address, self.clock, self.entropy)
        incarnation = await new.begin(target, keyring, self._incarnation_write)
        return f"{incarnation.counter}.{incarnation.unique}"

    def _incarnation_write(self, _view: View, steps: list[Step]) -> Write:
        store, now = Resource("store"), self.clock.now()
        entry = authorize(LOCAL_ROOT, Action.STORE_MIGRATE, store, now, "from sqlite to etcd")
        return Write(tuple(steps), (entry,))

    async def _commit(self, target: Engine, incarnation: str, copied: Fingerprint) -> None:
        """Write the tombstone; from this write on, etcd holds the store."""
        tombstone = Tombstone(
            engine_cluster=(await target.status()).cluster_id,
            incarnation=incarnation,
            count=copied.count,
            digest=copied.digest,
            at=self.clock.now_s(),
        )
        await asyncio.to_thread(flush_directory, self.config.engine_dir)
        await self.source.retire(msgspec.json.encode(tombstone).decode())
        await asyncio.to_thread(_unmark, self.config.engine_dir / IMPORT_MARK)
        log.info("store.migrated", incarnation=incarnation, items=copied.count)


async def run_migration(
    migration: Migration, source: StartedEngine, report: Callable[[str], None]
) -> tuple[StartedEngine, Exception | None]:
    """Run a migration; return the engine to serve from, and the error if the migration failed.

    After a failure, the data on the disk determine the engine, as after a crash. If cancelled, both
    engines are stopped.
    """
    failure: Exception | None = None
    try:
        async for step in migration.run():
            report(step)
    except Exception as error:  # noqa: BLE001  # after any error the manager has to serve again
        log.warning("store.migration_failed", error=type(error).__name__)
        known = isinstance(error, ClusterError)
        failure = error if known else Unavailable("the migration failed; see the manager's log")
    except BaseException:
        await _stop(migration.started, source)
        raise
    if failure is None and migration.started is not None:
        await source.stop()
        return migration.started, None
    await _stop(migration.started, source)
    config = migration.config
    await asyncio.to_thread(settle_import, config)
    kind = await asyncio.to_thread(engine_kind, config)
    return (
        await start_engine(config, kind, migration.contents, migration.clock, migration.entropy),
        failure,
    )


async def _stop(*engines: StartedEngine | None) -> None:
    for engine in engines:
        if engine is not None:
            await engine.stop()


def _unmark(mark: Path) -> None:
    mark.unlink(missing_ok=True)
