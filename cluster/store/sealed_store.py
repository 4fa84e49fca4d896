"""The store, as the rest of a manager uses it: typed records that the engine sees only encrypted.

A storage engine copies whatever it is given to logs, snapshots and other machines. So each record
is encrypted and authenticated (*sealed*) before the engine gets it, and is stored under a keyed
hash of its kind and id (its *engine key*, or *blinded key*). The engine cannot search such data.
Instead each manager keeps all records decrypted in memory, in the *view*, and reads only from
there. The values of secrets stay sealed even in the view, until `open_value` is called.

A write never changes the view directly. It goes to the engine, and comes back through the engine's
stream of changes, in the same order on every manager:

    Write -> batch -> batcher -> engine -> ingest -> view
             seals    sends      commits   opens

Several managers decide at the same time, each from its own view, and without locks. So a write
names the records that it was decided from (`steps`), and fails if one has changed meanwhile.
`update` then decides again:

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
"""The most attempts of an update. Each failed attempt means that another write succeeded, so this
many concurrent writers of one record all succeed, on any number of managers."""
FREE_ATTEMPTS: Final = 2
"""The number of conflicts after which this manager's competing updates run one at a time."""


class SealedStore:
    """A manager's encrypted store of records.

    `open` starts it and `close` stops it. `failure` raises the error if it stops by itself.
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
        """Read all records from the engine, and return a store that follows its changes.

        `keyring` has the keys of the records. Other managers may later store a new keyring, which
        `root_key` decrypts, or during a rotation of the root key `next_root_key`. `boot` is a
        unique id of this start of the manager, and part of the names of its audit chains.

        Raises Unavailable if the engine cannot be read. A damaged record raises nothing here: it is
        reported in `view.faults`.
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
        """The store's incarnation, which changes with each restore, migration or recovery."""
        return self.cluster.incarnation

    @property
    def keyring(self) -> Keyring:
        """The current keyring."""
        return self._cell.keyring

    @property
    def key_epoch(self) -> int:
        """The number of the key that seals new records, for callers without the keyring."""
        return self._cell.keyring.current

    @property
    def old_key_epochs(self) -> frozenset[int]:
        """The numbers of the keys that only open older records."""
        return frozenset(self._cell.keyring.epochs) - {self.key_epoch}

    def engine_key(self, kind: str, record_id: str) -> bytes:
        """Return the keyed hash under which a record is stored, for callers without the keyring."""
        return self._cell.keyring.engine_key(kind, record_id)

    def stream_key(self, stream: str, sequence: int) -> bytes:
        """Return the engine key of an entry in a stream, such as an audit chain."""
        return self._cell.keyring.stream_key(stream, sequence)

    @property
    def keyring_revision(self) -> int:
        """The revision at which the current keyring was stored. It opens all records since."""
        return self._cell.revision

    @property
    def root_key(self) -> SecretBytes:
        """The root key that opens the current keyring. Raises Locked without one."""
        return self._cell.root_key

    def expect_root_key(self, root_key: SecretBytes) -> None:
        """Accept a keyring that is stored under this new root key, when one arrives."""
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
        """Wait until the view has every write that any manager has acknowledged so far.

        Returns a revision that includes those writes. A caller that needs only the writes from
        before its own start passes the result of `moment()` from that time as `since`. If this
        manager has committed a write since then, no request to the engine is needed.
        """
        self.majority.check()
        return await self._barrier.wait(since)

    async def catch_up(self, seen: ids.Revision) -> None:
        """Wait until the view includes the revision `seen`, which a client got from some manager.

        So a client that changes managers never sees an older state. Raises Unavailable for a later
        incarnation, or a revision that the store has not reached.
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
        """Commit a write that changes no record, and return its revision once the view shows it.

        It comes after all writes that were acknowledged before, so the view then has those too.
        Unlike the revision of a `barrier`, it is one that every watch delivers. Raises NoQuorum, or
        Unavailable if the view lags.
        """
        revision = await self._barrier.tick()
        await self.view.wait_for(revision, APPLY_S)
        return revision

    def open_value(self, secret_id: ids.SecretId, version: ids.VersionNumber) -> SecretBytes:
        """Decrypt one version of a secret, and return its value.

        The view has values only sealed, so that a value is in clear only while it is needed. This
        function checks no rights: the caller has decided who may get the value. Raises
        VersionNotFound, or IntegrityError for a value that was tampered with.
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
        """Decrypt the sealed value `row`, which is stored under the engine key `key`.

        Only to send a value to a node, to seal it under a new key, or to check it. Raises
        IntegrityError.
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

    def _report_damaged_value(self, what: str, key: bytes) -> errors.IntegrityError:
        """Mark a value as damaged, and return the error to raise."""
        self.view.report_fault(Kind.SECRET_VALUE, what, key)
        return errors.IntegrityError(f"{what}; see docs/how-to/audit.md#integrity")

    def _engine_key_of_value(self, record_id: str) -> bytes:
        return self.engine_key(Kind.SECRET_VALUE.value, record_id)

    # --- writing --------------------------------------------------------------------------------

    async def commit(self, write: steps.Write) -> int:
        """Apply all steps of a write or none, and return the revision once the view shows it.

        After these errors nothing was written:

        - AlreadyExists: a record to create exists. StaleVersion: a record has changed since it was
          read. Both carry a `revision`, from which on the view shows the reason.
        - Conflict: this manager has lost a duty that one of the write's guards requires.
        - IntegrityError for a record that is marked as damaged, StorageFull, TransactionTooLarge.

        OutcomeUnknown means that the write may have been applied. NoQuorum means that it was not:
        this manager cannot reach a majority.
        """
        if not (write.steps or write.audit or write.shares):
            return self.view.revision
        # A decision about a damaged record may rest on an outdated state of it.
        for step in write.all_steps:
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
        """Let `decide` make a write from the view, commit it, and return the revision.

        If a record changed between the decision and the commit, `decide` runs again on the newer
        view, so it must have no side effects. It returns None if there is nothing to do. Raises the
        errors of `decide` and `commit`, but such a conflict only after `attempts` of them.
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
        """Store a keyring derived from the current one, and wait until this manager uses it.

        The same transaction commits `write`, or without one the entries `audit`. `root_key` is a
        new root key to encrypt the keyring with; every manager must expect it already
        (`expect_root_key`). Raises StaleVersion if another manager replaced the keyring first,
        Locked without a root key, and the errors of `commit`.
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
        """Commit a prepared write, unless it is clear beforehand that it cannot succeed."""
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


def _kind_and_id_of(step: steps.Step) -> tuple[Kind, str]:
    match step:
        case steps.Create(record):
            return record.kind, record.id
        case steps.RequireAbsent(kind, record_id):
            return kind, record_id
        case steps.Replace(stored) | steps.Remove(stored) | steps.Require(stored):
            return stored.record.kind, stored.record.id
