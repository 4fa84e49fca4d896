"""A manager's interface to the store: reads and writes typed records, and stores them encrypted.

A storage engine copies its data to logs, snapshots and other machines. So each record is *sealed*
(encrypted and authenticated) before the engine gets it. Its name in the engine is a keyed hash of
its kind and id, called the *engine key* or *blinded key*.

The engine cannot search such data. So each manager reads from its *view*, a decrypted copy of all
records in memory. Secret values stay sealed even there, until `open_value` is called.

A write never changes the view directly. It goes to the engine, and comes back through the engine's
stream of changes, in the same order on every manager:

    Write -> batch -> batcher -> engine -> ingest -> view
             seals    sends      commits   opens

Several managers build writes concurrently, each from its own view and without locks. So a write
lists the records that it depends on (see `steps`), and fails if any of them has changed meanwhile.
After such a conflict, `update` calls a function to build the write again:

    def decide(view: View) -> Write:
        stored = view.nodes[node_id]
        return Write((Replace(stored, with_label(stored.record)),))

    await store.update(decide)

A view may lag behind the writes of other managers. Where that matters, call `barrier` first.
Source: ADR 0004.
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
from strongroom.cluster.seal.envelope import open_record, seal_record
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
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord, ManagerState
from strongroom.cluster.store.records.codec import decode, encode
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.secrets import SecretValueRecord, value_id
from strongroom.cluster.store.tables import SealedRow
from strongroom.cluster.store.view import KEYRING, View

APPLY_S: Final = 10.0
"""The timeout for a committed write to appear in this manager's view."""
UPDATE_ATTEMPTS: Final = 64
"""The maximum number of times that `SealedStore.update` tries a write.

A writer has to retry only when a competitor has succeeded. So the limit is enough for this many
concurrent updates of one record.
"""
FREE_ATTEMPTS: Final = 2
"""The number of lock-free attempts that `SealedStore.update` makes at a write.

If they all conflict, further attempts take a lock, so that the competing writers on this manager
take turns.
"""
_DRAFT: Final = "draft-"
"""Begins the kind under which a draft is sealed, so that it cannot pass for a stored record."""


class SealedStore:
    """A manager's encrypted store of records.

    Start the store with `open`, and stop it with `close`. Await `failure` to get the error if a
    background task of the store crashes.
    """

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
        self.view = View(self._engine_key_of_value, self.engine_key)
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
        # The key that this manager writes when it only needs a new revision; nobody reads it.
        tick_key = cell.keyring.stream_key(f"tick/{manager_id}", 0)
        self._barrier = Barrier(engine, self.view, self._commits, tick_key, entropy)
        self._turn = asyncio.Lock()
        self.majority = Majority()
        """Whether this manager reaches a majority. If not, writes and barriers fail at once."""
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
        """Load all records from `engine`, and return a store that keeps its view up to date.

        `keyring` has the keys that encrypt the records. `root_key` decrypts any new keyring that
        another manager stores later. During a root key rotation, `next_root_key` is tried as well.
        `boot` is a unique id of this manager process, used in the names of its audit chains.

        Raises Unavailable if the engine cannot be read. A damaged record causes no exception, but
        is reported in `view.faults`.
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
        """Stop the store, but not its engine; writes in flight raise OutcomeUnknown."""
        await self._barrier.close()
        if self._running is not None:
            self._running.cancel()
            # Waits without raising: an earlier error is for `failure` to raise.
            await asyncio.wait([self._running])
        self._ingest.end()

    async def failure(self) -> None:
        """Wait until a background task of the store crashes, and raise that task's error."""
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
        """The store's incarnation, which changes with each restore, migration or recovery."""
        return self.cluster.incarnation

    @property
    def keyring(self) -> Keyring:
        """The current keyring."""
        return self._cell.keyring

    @property
    def key_epoch(self) -> int:
        """The epoch (sequence number) of the encryption key that seals new records."""
        return self._cell.keyring.current

    @property
    def old_key_epochs(self) -> frozenset[int]:
        """The epochs of the old encryption keys, which are used only to decrypt older records."""
        return frozenset(self._cell.keyring.epochs) - {self.key_epoch}

    @property
    def audit_only_epochs(self) -> frozenset[int]:
        """The epochs of the old encryption keys that stay only to decrypt the audit log."""
        below = self._cell.keyring.audit_only_below
        return frozenset(epoch for epoch in self._cell.keyring.epochs if epoch < below)

    def engine_key(self, kind: str, record_id: str) -> bytes:
        """Return the key under which the engine stores a record: a keyed hash of kind and id."""
        return self._cell.keyring.engine_key(kind, record_id)

    def stream_key(self, stream: str, sequence: int) -> bytes:
        """Return the engine key of record number `sequence` in the audit chain named `stream`."""
        return self._cell.keyring.stream_key(stream, sequence)

    @property
    def keyring_revision(self) -> int:
        """The revision at which the current keyring was stored.

        Reading the store as of an earlier revision may need keys that this keyring lacks.
        """
        return self._cell.revision

    @property
    def root_key(self) -> SecretBytes:
        """The root key that decrypts the current keyring. Raises Locked if the key is missing."""
        return self._cell.root_key

    def expect_root_key(self, root_key: SecretBytes) -> None:
        """Prepare to decrypt a future keyring that is encrypted with the new `root_key`."""
        self._cell.expect_root_key(root_key)

    def revision(self, number: int) -> ids.Revision:
        """Convert the storage engine's revision `number` into the `Revision` that clients get.

        That adds the store's incarnation, because numbers from before and after a restore cannot be
        compared.
        """
        return ids.Revision(self.incarnation, number)

    def generations(self) -> dict[bytes, tuple[Kind, int]]:
        """Return the kind and generation (write counter) of every record, by engine key.

        Secret values are included.
        """
        return self._ingest.generations()

    def kind_of(self, key: bytes) -> Kind | None:
        """Return the kind of record that the engine key `key` belongs to, or None."""
        return self._ingest.kind_of(key)

    def moment(self) -> int:
        """Return a marker of the current moment, to be passed to `barrier` as `since`."""
        return self._commits.sent

    async def barrier(self, since: int | None = None) -> int:
        """Wait until the view has every write that any manager has acknowledged so far.

        Returns a revision that includes those writes.

        `since` is an earlier result of `moment()`. If it is given, the call waits only for the
        writes acknowledged before that moment. This can save a request to the engine.
        """
        async with self.majority.required():
            return await self._barrier.wait(since)

    def give_way(self) -> None:
        """Count as cut off and fail all pending writes, if the other managers can serve alone."""
        states = [stored.record.state for stored in self.view.managers.intact()]
        managers = states.count(ManagerState.ACTIVE)
        if managers - 1 > managers // 2:
            self.majority.record(is_lost=True)
            self._batcher.fail_pending()

    async def catch_up(self, seen: ids.Revision) -> None:
        """Wait until the view includes `seen`, the newest revision that a client has seen.

        Thus a client that switches managers never sees an older state. Raises Unavailable if even
        an up-to-date view is behind `seen`, for example because `seen` is from a newer incarnation.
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
            raise errors.Unavailable(
                f"this manager's store {what}; {errors.OLDER_STORE_ADVICE}",
                reason=errors.Reason.OLDER_STORE,
            )

    async def mark(self) -> int:
        """Commit a dummy write, wait until the view has it, and return its revision.

        Use this instead of `barrier` if a watcher of the engine must get an event for that
        revision.

        Raises NoQuorum without a majority, and Unavailable if the view does not catch up in time.
        """
        revision = await self._barrier.tick()
        await self.view.wait_for(revision, APPLY_S)
        return revision

    def open_value(self, secret_id: ids.SecretId, version: ids.VersionNumber) -> SecretBytes:
        """Decrypt one version of a secret, and return its value.

        The view keeps values encrypted, so that plaintext exists only while it is needed. The
        caller must check access rights, because this method does not. Raises VersionNotFound if the
        value is not stored, and IntegrityError if it was tampered with.
        """
        record_id = value_id(secret_id, version)
        row = self.view.secret_values.row(record_id)
        if row is None:
            raise errors.VersionNotFound
        key = self._engine_key_of_value(record_id)
        record = self.open_row(key, row)
        # `ingest` makes this check for all other records, but it does not open values.
        if record.id != record_id:
            raise self._report_damaged_value(
                "a secret value is stored under the key of another", key
            )
        return record.value

    def open_row(self, key: bytes, row: SealedRow) -> SecretValueRecord:
        """Decrypt the secret value in `row`; `key` is the engine key under which it is stored.

        Use this method only to deliver, re-encrypt or verify a value. Raises IntegrityError if
        decryption fails.
        """
        try:
            opened = open_record(
                self.keyring, kind=Kind.SECRET_VALUE.value, engine_key=key, sealed=row.sealed
            )
            record = decode(Kind.SECRET_VALUE, opened.plaintext)
        except errors.OpenFailed:
            raise self._report_damaged_value("a secret value cannot be opened", key) from None
        if not isinstance(record, SecretValueRecord):
            raise errors.InvariantViolation("a secret value decoded to another kind of record")
        return record

    def seal_draft(self, record: Record) -> bytes:
        """Seal a record that is not stored yet, so that only this store's managers can read it."""
        kind = _DRAFT + record.kind.value
        return seal_record(
            self.keyring,
            kind=kind,
            engine_key=self.engine_key(kind, record.id),
            generation=1,
            plaintext=encode(record),
            entropy=self._entropy,
        )

    def open_draft(self, kind: Kind, record_id: str, sealed: bytes) -> Record:
        """Return the record that a manager has passed to `seal_draft`. Raises OpenFailed."""
        draft = _DRAFT + kind.value
        key = self.engine_key(draft, record_id)
        opened = open_record(self.keyring, kind=draft, engine_key=key, sealed=sealed)
        return decode(kind, opened.plaintext)

    def _report_damaged_value(self, what: str, key: bytes) -> errors.IntegrityError:
        """Mark the secret value stored under `key` as damaged, and return the error to raise.

        `what` describes the damage, for the error message.
        """
        self.view.report_fault(Kind.SECRET_VALUE, what, key)
        return errors.IntegrityError(f"{what}; see docs/how-to/audit.md#integrity")

    def _engine_key_of_value(self, record_id: str) -> bytes:
        return self.engine_key(Kind.SECRET_VALUE.value, record_id)

    # --- writing --------------------------------------------------------------------------------

    async def commit(self, write: steps.Write) -> int:
        """Commit `write` atomically, wait until the view includes it, and return its revision.

        Raises OutcomeUnknown if the write may have been applied. The following errors mean that
        nothing was written:

        - AlreadyExists: a record that the write creates exists already.
        - StaleVersion: a record has changed since it was read.
        - Conflict: this manager has lost a duty that `write.guards` requires.
        - IntegrityError: the write involves a record that is marked as damaged.
        - StorageFull or TransactionTooLarge: the write exceeds a limit of the engine.
        - NoQuorum: this manager cannot reach a majority.

        AlreadyExists and StaleVersion carry the `revision` that the view must reach to show the
        conflicting change.
        """
        if not (write.steps or write.audit or write.shared_audit):
            return self.view.revision
        # A decision about a damaged record may rest on an outdated state of it.
        for step in write.steps:
            self.view.check_record(*_kind_and_id_of(step))
        if write.keyring is not None:
            return await self.replace_keyring(write.keyring, write=write)
        done = asyncio.get_running_loop().create_future()
        # This encodes the records and computes their engine keys. They are sealed when they are
        # sent (`Pending.seal_operations`), and `done` gets the result.
        pending = prepare(write, self.keyring, self._history, self.view.revision, done)
        return await self._submit(pending)

    async def update(
        self, decide: Callable[[View], steps.Write | None], attempts: int = UPDATE_ATTEMPTS
    ) -> int:
        """Commit the write that `decide(view)` returns, and return the resulting revision.

        `decide` returns None if there is nothing to write.

        If the commit raises StaleVersion or AlreadyExists, `decide` is called again with a newer
        view. So it must have no side effects. After `attempts` tries, the error is raised. All
        other errors are raised at once.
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
                    # Until the view shows the other write, `decide` would decide the same again.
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
        """Store `keyring`, a modified copy of the current keyring, and wait until it is in use.

        `write` is committed in the same transaction. Without `write`, the entries in `audit` are.

        Pass `root_key` to switch to a new root key. Every manager must first have passed that key
        to `expect_root_key`.

        Raises StaleVersion if another manager replaced the keyring first, and Locked if there is no
        root key. The errors of `commit` can occur too.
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
        """Encrypt `keyring` with the root key, for use in a file such as an audit export.

        Raises Locked without a root key.
        """
        return keyring.wrap(self.root_key, self._entropy)

    async def _submit(self, pending: Pending) -> int:
        """Commit `pending`, but fail at once if the majority is lost or the keyring is damaged."""
        # Without a majority, the write would wait until its time is up, and might take effect long
        # after. Refused here, it certainly has none.
        self.majority.check()
        if any(fault.kind == KEYRING for fault in self.view.faults):
            # Every transaction requires that the stored keyring is the one in use, so it would wait
            # in vain for a keyring that opens.
            raise errors.IntegrityError(
                "nothing can be written: stored data of kind keyring failed its integrity check; "
                "see docs/how-to/audit.md#integrity"
            )
        self._own.expect(pending)
        try:
            return await self._commit_and_wait(pending)
        finally:
            self._own.forget(pending)

    async def _commit_and_wait(self, pending: Pending) -> int:
        """Commit `pending`, wait until the view includes it, and return its revision."""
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


def _kind_and_id_of(step: steps.Step) -> tuple[Kind, str]:
    match step:
        case steps.Create(record):
            return record.kind, record.id
        case steps.RequireAbsent(kind, record_id):
            return kind, record_id
        case steps.Replace(stored) | steps.Remove(stored) | steps.Require(stored):
            return stored.record.kind, stored.record.id
