"""The sealed store: typed records in a storage engine that sees only ciphertext and blinded keys.

Connects the parts: `ingest` updates the view, `batcher` commits, `barrier` orders reads. Callers
decide from `view`, and each write carries the conditions it was decided under, so several managers
can decide at the same time. Source: ADR 0004.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from typing import Final, Self

from strongroom.cluster.engine.interface import Engine, Put
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import errors, ids
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store import steps
from strongroom.cluster.store.barrier import Barrier, OwnCommits
from strongroom.cluster.store.batch import OwnWrites, Pending, prepare
from strongroom.cluster.store.batcher import Batcher
from strongroom.cluster.store.history import History
from strongroom.cluster.store.ingest import Ingest
from strongroom.cluster.store.key_epochs import KEYRING_KEY, KeyringCell
from strongroom.cluster.store.majority import Majority
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretValueRecord, value_id
from strongroom.cluster.store.tables import SealedRow
from strongroom.cluster.store.view import KEYRING, View

APPLY_S: Final = 10.0
"""How long a commit waits until this manager's view shows it."""
UPDATE_ATTEMPTS: Final = 64
"""Maximum attempts of an update. Each failed attempt means that another write succeeded, so this
many concurrent writers of one record all succeed, on any number of managers."""
FREE_ATTEMPTS: Final = 2
"""Attempts of an update before it queues with others."""


class SealedStore:
    """A manager's store: `open` starts it, `close` stops it, `failure` raises what stopped it."""

    def __init__(
        self,
        engine: Engine,
        cell: KeyringCell,
        *,
        manager_id: ids.ManagerId,
        boot: str,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self.engine = engine
        self._cell = cell
        self._entropy = entropy
        self._history = History()
        self.view = View(self._blind_value, self._engine_key)
        self._own = OwnWrites()
        self._ingest = Ingest(engine, cell, self.view, self._history, self._own)
        self._commits = OwnCommits(self.view, clock)
        self._batcher = Batcher(
            engine,
            cell,
            self._commits,
            manager_id=manager_id,
            boot=boot,
            clock=clock,
            entropy=entropy,
        )
        tick_key = cell.keyring.stream_key(f"tick/{manager_id}", 0)
        self._barrier = Barrier(engine, self.view, self._commits, tick_key, entropy)
        self._turn = asyncio.Lock()
        self.majority = Majority()
        """While it is lost, writes and barriers are refused at once."""
        self._running: asyncio.Task[None] | None = None

    @classmethod
    async def open(
        cls,
        engine: Engine,
        keyring: Keyring,
        *,
        root_key: SecretBytes | None = None,
        next_root_key: SecretBytes | None = None,
        manager_id: ids.ManagerId,
        boot: str,
        clock: Clock,
        entropy: Entropy,
    ) -> Self:
        """Return a store whose view is complete at one revision and follows the engine from there.

        `boot`: unique id of this start, part of the names of audit chains. `root_key` opens
        keyrings that other managers store later; `next_root_key`: the one that may replace it.
        Raises Unavailable if the engine cannot be read. Invalid records are reported in
        `view.faults`.
        """
        store = cls(
            engine,
            KeyringCell(keyring, root_key, next_root_key),
            manager_id=manager_id,
            boot=boot,
            clock=clock,
            entropy=entropy,
        )
        await store._ingest.load()
        store._running = asyncio.create_task(store._run(), name="store")
        return store

    async def close(self) -> None:
        """Stop the watch and the lanes, not the engine; writes in flight raise OutcomeUnknown."""
        await self._barrier.close()
        if self._running is not None:
            self._running.cancel()
            # `failure` raises an earlier error.
            await asyncio.wait([self._running])
        self._ingest.end()

    async def failure(self) -> None:
        """Wait until the store stops by itself, and raise the error. For the owner of the store."""
        if self._running is not None:
            await asyncio.shield(self._running)

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as parts:
            parts.create_task(self._ingest.follow(), name="store-watch")
            parts.create_task(self._batcher.run(), name="store-batcher")

    # --- reading --------------------------------------------------------------------------------

    @property
    def cluster(self) -> ClusterRecord:
        """The cluster record. Raises Unavailable if the store is not initialised."""
        stored = self.view.cluster.get(CLUSTER_ID)
        if stored is None:
            raise errors.Unavailable("the store is not initialised; run `strongroom init`")
        return stored.record

    @property
    def incarnation(self) -> ids.Incarnation:
        """The store's current incarnation."""
        return self.cluster.incarnation

    @property
    def keyring(self) -> Keyring:
        """The current keyring."""
        return self._cell.keyring

    @property
    def keyring_revision(self) -> int:
        """The revision at which the current keyring was stored: it opens all records from there
        on."""
        return self._cell.revision

    @property
    def root_key(self) -> SecretBytes:
        """The root key that opens the current keyring. Raises Locked without one."""
        return self._cell.root_key

    def expect_root_key(self, root_key: SecretBytes) -> None:
        """Open keyrings under this root key too, once one is stored."""
        self._cell.expect_root_key(root_key)

    def revision(self, number: int) -> ids.Revision:
        """Return an engine revision with the current incarnation, as sent to clients."""
        return ids.Revision(self.incarnation, number)

    def generations(self) -> dict[bytes, tuple[Kind, int]]:
        """Return kind and generation of every record and value in the view, by engine key."""
        return self._ingest.generations()

    def kind_of(self, key: bytes) -> Kind | None:
        """Return the kind that an engine key belongs to."""
        return self._ingest.kind_of(key)

    def moment(self) -> int:
        """Return a marker of the current moment, for `barrier`."""
        return self._commits.sent

    async def barrier(self, since: int | None = None) -> int:
        """Return a revision that includes all writes acknowledged anywhere before; the view shows
        it.

        `since`: the `moment` at which the caller began, if writes acknowledged before that are
        enough. If this manager has committed a write since then, the engine is not asked.
        """
        self.majority.check()
        return await self._barrier.wait(since)

    async def catch_up(self, seen: ids.Revision) -> None:
        """Wait until the view includes the revision `seen`.

        Raises Unavailable for a later incarnation, or a revision that the store has not reached.
        """

        def is_behind() -> bool:
            own = self.incarnation
            if seen.incarnation == own:
                return self.view.revision < seen.number
            return seen.incarnation.counter > own.counter

        if is_behind():
            # A barrier, because the watch does not deliver revisions that changed none of our keys,
            # and because waiting for a revision invented by the caller would only time out.
            await self.barrier()
        if is_behind():
            is_same = seen.incarnation == self.incarnation
            what = "has not reached that revision" if is_same else "has an older incarnation"
            raise errors.Unavailable(f"this manager's store {what}; {errors.OLDER_STORE_ADVICE}")

    async def mark(self) -> int:
        """Commit an empty write, which every watch delivers, and return its revision.

        It comes after all writes acknowledged before, and the view shows it. Raises NoQuorum,
        Unavailable if the view lags.
        """
        revision = await self._barrier.tick()
        await self.view.wait_for(revision, APPLY_S)
        return revision

    def open_value(self, secret_id: ids.SecretId, version: ids.VersionNumber) -> SecretBytes:
        """Return the plaintext of a version, for issuing.

        Raises VersionNotFound, or IntegrityError for a value that was tampered with.
        """
        record_id = value_id(secret_id, version)
        row = self.view.secret_values.row(record_id)
        if row is None:
            raise errors.VersionNotFound
        key = self._blind_value(record_id)
        record = self.open_row(key, row)
        if record.id != record_id:
            raise self._fault_of_value("a secret value is stored under the key of another", key)
        return SecretBytes(record.value)

    def open_row(self, key: bytes, row: SealedRow) -> SecretValueRecord:
        """Return the record in a sealed row; for issuing, resealing and checking only."""
        try:
            opened = open_record(
                self.keyring, kind=Kind.SECRET_VALUE.value, engine_key=key, sealed=row.sealed
            )
            record = decode(Kind.SECRET_VALUE, opened.plaintext)
        except errors.OpenFailed:
            raise self._fault_of_value("a secret value cannot be opened", key) from None
        if not isinstance(record, SecretValueRecord):
            raise errors.InvariantViolation("a secret value decoded to another kind of record")
        return record

    def _fault_of_value(self, what: str, key: bytes) -> errors.IntegrityError:
        self.view.fault(Kind.SECRET_VALUE, what, key)
        return errors.IntegrityError(f"{what}; see docs/how-to/audit.md#integrity")

    def _blind_value(self, record_id: str) -> bytes:
        return self._engine_key(Kind.SECRET_VALUE.value, record_id)

    def _engine_key(self, kind: str, record_id: str) -> bytes:
        return self._cell.keyring.engine_key(kind, record_id)

    # --- writing --------------------------------------------------------------------------------

    async def commit(self, write: steps.Write) -> int:
        """Commit a write and return its revision; on return this manager's view shows it.

        Raises AlreadyExists if a record to create exists, and StaleVersion if a record changed
        since it was read; the view shows the reason once it reaches their `revision`. Conflict: the
        duty of a guard is lost. StorageFull, TransactionTooLarge, NoQuorum: nothing was written.
        OutcomeUnknown: the write may have been applied.
        """
        if not (write.steps or write.audit or write.shares):
            return self.view.revision
        for step in write.all_steps:
            self.view.check_record(*_target(step))
        if write.keyring is not None:
            return await self.replace_keyring(write.keyring, write=write)
        done = asyncio.get_running_loop().create_future()
        pending = prepare(write, self.keyring, self._history, self.view.revision, done)
        return await self._submit(pending)

    async def update(
        self, decide: Callable[[View], steps.Write | None], attempts: int = UPDATE_ATTEMPTS
    ) -> int:
        """Commit the write that `decide` returns for the view, and return the revision.

        `decide` runs again after each conflict, so it must have no side effects; it returns None if
        there is nothing to do. Raises the errors of `decide` and `commit`, conflicts only after
        `attempts` of them.
        """
        for attempt in range(attempts):
            # After conflicts, updates run one at a time: with many writers of one record each
            # transaction lets only one succeed, and the last would run out of attempts.
            async with self._turn if attempt >= FREE_ATTEMPTS else contextlib.nullcontext():
                write = decide(self.view)
                if write is None:
                    return self.view.revision
                try:
                    return await self.commit(write)
                except (errors.StaleVersion, errors.AlreadyExists) as conflict:
                    if attempt + 1 >= attempts:
                        raise
                    await self.view.wait_for(conflict.revision, APPLY_S)
        raise errors.InvariantViolation("an update needs at least one attempt")

    async def replace_keyring(
        self,
        keyring: Keyring,
        audit: tuple[AuditEntry, ...] = (),
        *,
        write: steps.Write | None = None,
        root_key: SecretBytes | None = None,
    ) -> int:
        """Store a keyring derived from the current one, and wait until this manager uses it.

        `write`: committed with it, instead of `audit` alone. `root_key`: the new root key, which
        every manager expects. Raises StaleVersion if another manager replaced the keyring first,
        Locked without a root key, and as `commit`.
        """
        if not self._cell.stored:
            raise errors.Locked("the keyring in use was not read from this store")
        wrapped = keyring.wrap(root_key or self.root_key, self._entropy)
        done = asyncio.get_running_loop().create_future()
        pending = prepare(
            write or steps.Write((), audit), self.keyring, self._history, self.view.revision, done
        )
        pending = replace(
            pending,
            compares=(*pending.compares, self._cell.compare),
            ready=(*pending.ready, Put(KEYRING_KEY, wrapped)),
        )
        return await self._submit(pending)

    def wrap(self, keyring: Keyring) -> bytes:
        """Return a separate keyring wrapped under the root key, for a file outside the store.

        Raises Locked without a root key.
        """
        return keyring.wrap(self.root_key, self._entropy)

    async def _submit(self, pending: Pending) -> int:
        # Else the write would wait until its time is up, and might take effect long after.
        self.majority.check()
        if any(fault.kind == KEYRING for fault in self.view.faults):
            # Every write compares the stored keyring, and would wait for one that opens.
            raise errors.IntegrityError(
                "nothing can be written: stored data of kind keyring failed its integrity check; "
                "see docs/how-to/audit.md#integrity"
            )
        self._own.expect(pending)
        try:
            return await self._shown(pending)
        finally:
            self._own.forget(pending)

    async def _shown(self, pending: Pending) -> int:
        """Commit, and return the revision once the view shows it."""
        try:
            revision = await self._batcher.submit(pending)
        except (errors.StaleVersion, errors.AlreadyExists) as conflict:
            if conflict.revision == 0:
                # A removed record has no revision to wait for; a barrier includes the removal.
                conflict.revision = await self.barrier()
            raise
        try:
            await self.view.wait_for(revision, APPLY_S)
        except errors.Unavailable:
            # Committed, but reads from this manager would not show it yet.
            raise errors.OutcomeUnknown from None
        return revision


def _target(step: steps.Step) -> tuple[Kind, str]:
    match step:
        case steps.Create(record):
            return record.kind, record.id
        case steps.RequireAbsent(kind, record_id):
            return kind, record_id
        case steps.Replace(stored) | steps.Remove(stored) | steps.Require(stored):
            return stored.record.kind, stored.record.id
