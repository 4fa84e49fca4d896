"""Verifies the records that come from the storage engine, and applies them to the view.

The engine is not trusted. A failing disk, or an attacker with write access, may alter a record,
move it to another engine key, or restore an old copy. So a record enters the view only after three
checks:

1. The record decrypts, which also proves that it was sealed for its engine key (`open_record`).
2. The id inside the record matches that engine key.
3. The record is not older than a copy that this manager has seen before (`history`).

Skipping a bad record would leave its old content in the view, and could hide a revocation. So the
record is marked as damaged (`View.report_fault`). Every read that depends on it then raises
IntegrityError.

Secret values stay encrypted in the view. Checks 1 and 2 happen when a value is decrypted.

At startup, a manager reads all records at one revision (`load`), and then watches the engine for
later changes (`follow`). If the manager falls so far behind that the engine has discarded the
missed changes, the manager reads all records again and applies the differences.
"""

import asyncio
import gc
from collections.abc import AsyncIterator
from typing import Final

import msgspec
import structlog

from strongroom.cluster.engine.interface import Change, Engine, Entry, Page, WatchBatch
from strongroom.cluster.protocol import errors
from strongroom.cluster.seal.envelope import open_record, peek
from strongroom.cluster.seal.keyring import PREFIX_SIZE
from strongroom.cluster.store.batch import OwnWrites
from strongroom.cluster.store.history import History
from strongroom.cluster.store.key_epochs import KEYRING_KEY, KeyringCell
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.tables import SealedRow, Stored
from strongroom.cluster.store.view import ALL_KINDS, AUDIT, KEYRING, RecordChange, View

log = structlog.get_logger(__name__)

RETRY_S: Final = 0.5
LIST_ATTEMPTS: Final = 5
PAGE_ATTEMPTS: Final = 5
PAGE: Final = 10_000
"""The maximum number of records that one request fetches from the storage engine.

A request fetches fewer if the records are large.
"""
YIELD_RECORDS: Final = 1_000
"""How many records are loaded from the storage engine before yielding to the event loop."""
FREEZE_RECORDS: Final = 10_000
"""The number of loaded records from which `gc.freeze` is called.

Otherwise every full garbage collection would pause the process to scan the records. That scan is
useless, because records contain no reference cycles.
"""


class _Staged(msgspec.Struct, frozen=True):
    """A record that was read from the storage engine, and waits to be added to the view."""

    kind: Kind
    entry: Entry
    generation: int
    epoch: int
    record: Record | None
    """The decoded record, or None for a secret's value, which stays sealed."""


class Ingest:
    """Checks the engine's changes and applies them to the view. Nothing else changes the view."""

    def __init__(
        self, engine: Engine, cell: KeyringCell, view: View, history: History, own: OwnWrites
    ) -> None:
        self._engine = engine
        self._own = own
        self._cell = cell
        self._view = view
        self._history = history
        keyring = cell.keyring
        # The engine keys of each kind begin with their own prefix. A new keyring keeps the key that
        # these are computed with, so they never change.
        self._prefixes = {kind: keyring.kind_prefix(kind.value) for kind in Kind}
        self._kinds = {prefix: kind for kind, prefix in self._prefixes.items()}
        view.format = keyring.format
        self._known: dict[bytes, tuple[Kind, str, int]] = {}
        """The kind, id and `mod_revision` of each record in the view, by engine key.

        The engine reports a removal only by its engine key, from which the id cannot be computed.
        For secret values, the id is an empty string.
        """

    async def load(self) -> None:
        """Read all records from the storage engine at one revision, and update the view to match.

        Raises StoreRolledBack if the engine's revision is lower than the view's.
        """
        for _ in range(LIST_ATTEMPTS):
            try:
                return await self._list_all()
            except errors.Compacted as compacted:
                log.info("store.listing_compacted", revision=compacted.revision)
        raise errors.Unavailable("the store changes faster than it can be listed; retry")

    async def follow(self) -> None:
        """Watch the storage engine and apply its changes to the view, until cancelled.

        Temporary errors are retried, and all other errors are raised.
        """
        behind = False
        while True:
            try:
                if behind:
                    await self.load()
                    behind = False
                async for batch in self._engine.watch(b"", self._view.revision + 1):
                    self.apply(batch)
            except errors.Compacted as compacted:
                log.info("store.relisting", compacted=compacted.revision)
                behind = True
            except errors.Unavailable as error:
                log.warning("store.watch_interrupted", code=error.code)
                await asyncio.sleep(RETRY_S)

    def end(self) -> None:
        """Undo the `gc.freeze` that loading a large store causes. Call this on closing the store.

        The store is part of a reference cycle, so it could never be freed while frozen.
        """
        gc.unfreeze()

    def apply(self, batch: WatchBatch) -> None:
        """Apply the changes of one revision to the view, and then notify the view's listeners.

        The method never awaits, so no reader sees a partial transaction. A damaged record causes no
        exception: it is marked as damaged, and the other changes are applied.
        """
        changes = [applied for change in batch.changes for applied in self._apply_change(change)]
        self._view.publish(batch.revision, tuple(changes))

    def _apply_change(self, change: Change) -> tuple[RecordChange, ...]:
        """Apply the change of one engine key, and return the resulting changes to the view."""
        entry = change.entry
        if entry.key == KEYRING_KEY:
            self._apply_keyring(None if change.deleted else entry)
            return ()
        if change.deleted:
            return self._remove(entry.key)
        kind = self.kind_of(entry.key)
        if kind is None:
            # Not a record of the view, but an audit record, or a write for a barrier.
            self._check_audit_record_unchanged(entry)
            return ()
        staged = self._open_or_report(kind, entry)
        return () if staged is None else self._put_record(staged)

    def _check_audit_record_unchanged(self, entry: Entry) -> None:
        """Report an integrity fault if `entry` is an audit record that was overwritten.

        Managers never write an audit record twice.
        """
        # The keys that are rewritten all the time, for barriers, have the sequence number 0.
        if entry.create_revision == entry.mod_revision or not any(entry.key[PREFIX_SIZE:]):
            return
        for stream in self._view.audit_streams.rows:
            if entry.key.startswith(self._cell.keyring.stream_prefix(stream)):
                self._view.report_fault(AUDIT, f"a link of {stream} was overwritten")

    def generations(self) -> dict[bytes, tuple[Kind, int]]:
        """Return kind and generation of every record in the view, by engine key."""
        # Equal pairs are one object: a large store has few different ones.
        pairs: dict[tuple[Kind, int], tuple[Kind, int]] = {}
        generations = {}
        for key, (kind, _, _) in self._known.items():
            pair = kind, self._history.generation(key)
            generations[key] = pairs.setdefault(pair, pair)
        return generations

    def kind_of(self, key: bytes) -> Kind | None:
        """Return the kind of record that an engine key belongs to, or None."""
        return self._kinds.get(key[:PREFIX_SIZE])

    async def _list_all(self) -> None:
        """Read all records at the engine's current revision, and update the view to match."""
        # The keyring comes first, because it opens the rest. Its page also fixes the revision.
        page = await self._engine.list_page(KEYRING_KEY, limit=1)
        revision = page.revision
        if revision < self._view.revision:
            self._view.report_fault(ALL_KINDS, "the engine's revision went back")
            raise errors.StoreRolledBack
        self._apply_keyring(page.entries[0] if page.entries else None)
        if not (self._known or self._view.revision):
            await self._fill_empty_view(revision)
            return
        staged: list[_Staged] = []
        listed: set[bytes] = set()
        for kind in Kind:
            async for entries in self._fetch_entries(self._prefixes[kind], revision):
                listed.update(entry.key for entry in entries)
                opened = (self._open_or_report(kind, entry) for entry in entries)
                staged += [record for record in opened if record is not None]
        # No await from here on, so that no reader sees a partial listing.
        changes = [change for key in self._known.keys() - listed for change in self._remove(key)]
        changes += [change for record in staged for change in self._put_record(record)]
        self._view.publish(revision, tuple(changes))

    async def _fill_empty_view(self, revision: int) -> None:
        """Load all records at `revision` into the empty view, one page at a time.

        A partly filled view is harmless, because it has no readers yet. Collecting all pages first
        would need twice the memory. After a failure, the next load completes the view.
        """
        gc.disable()
        try:
            for kind in Kind:
                async for entries in self._fetch_entries(self._prefixes[kind], revision):
                    for entry in entries:
                        opened = self._open_or_report(kind, entry)
                        if opened is not None:
                            self._put_record(opened)
        finally:
            gc.enable()
        if len(self._known) >= FREEZE_RECORDS:
            gc.freeze()
        self._view.publish(revision, ())

    async def _fetch_entries(
        self, prefix: bytes, revision: int
    ) -> AsyncIterator[tuple[Entry, ...]]:
        """Yield the engine entries under `prefix` in chunks, while prefetching the next page."""
        reading = asyncio.create_task(self._fetch_page(prefix, None, revision))
        try:
            more = True
            while more:
                page = await reading
                if more := page.more:
                    after = page.entries[-1].key
                    reading = asyncio.create_task(self._fetch_page(prefix, after, revision))
                for at in range(0, len(page.entries), YIELD_RECORDS):
                    yield page.entries[at : at + YIELD_RECORDS]
                    await asyncio.sleep(0)
        finally:
            reading.cancel()

    async def _fetch_page(self, prefix: bytes, after: bytes | None, revision: int) -> Page:
        """Fetch the next page of entries whose engine keys start with `prefix`.

        `after` is the last key of the previous page, or None for the first page.

        If the engine is unavailable, the page is tried up to `PAGE_ATTEMPTS` times. Otherwise every
        stall would restart the whole load, which might then never finish.
        """
        list_page = self._engine.list_page
        for _ in range(PAGE_ATTEMPTS - 1):
            try:
                return await list_page(prefix, after=after, at_revision=revision, limit=PAGE)
            except errors.Compacted:
                raise
            except errors.Unavailable as error:
                log.info("store.listing_delayed", code=error.code)
                await asyncio.sleep(RETRY_S)
        return await list_page(prefix, after=after, at_revision=revision, limit=PAGE)

    def _apply_keyring(self, entry: Entry | None) -> None:
        """Start using the keyring in `entry`, or report an integrity fault if that fails.

        `entry` is None if the storage engine has no keyring.
        """
        if entry is None:
            if self._cell.stored:
                self._view.report_fault(KEYRING, "the stored keyring was removed")
            return
        try:
            self._cell.take(entry)
            self._view.format = self._cell.keyring.format
        except (errors.IntegrityError, errors.Locked) as error:
            self._view.report_fault(KEYRING, error.message)

    def _open_or_report(self, kind: Kind, entry: Entry) -> _Staged | None:
        """Decrypt and check an entry. If that fails, mark the record as damaged and return None."""
        try:
            return self._open_entry(kind, entry)
        except errors.OpenFailed:
            self._view.report_fault(kind, "a record cannot be opened", entry.key)
        except errors.IntegrityError as error:
            self._view.report_fault(kind, error.message, entry.key)
        return None

    def _open_entry(self, kind: Kind, entry: Entry) -> _Staged:
        """Decrypt an entry, and check its id. Raises OpenFailed, or another IntegrityError."""
        key, sealed = entry.key, entry.value
        if kind is Kind.SECRET_VALUE:  # stays sealed, so only its header is read
            header = peek(sealed)
            return _Staged(kind, entry, header.generation, header.epoch, None)
        plaintext = self._own.get_plaintext(key, sealed)
        if plaintext is not None:  # this manager has just sealed these very bytes
            header = peek(sealed)
            return _Staged(kind, entry, header.generation, header.epoch, decode(kind, plaintext))
        keyring = self._cell.keyring
        opened = open_record(keyring, kind=kind, engine_key=key, sealed=sealed)
        record = decode(kind, opened.plaintext)
        if keyring.engine_key(kind, record.id) != key:
            raise errors.IntegrityError("a record is stored under the key of another record")
        return _Staged(kind, entry, opened.generation, opened.epoch, record)

    def _put_record(self, staged: _Staged) -> tuple[RecordChange, ...]:
        """Put a decrypted record into the view, unless it is a replay; return the changes."""
        entry, kind, record = staged.entry, staged.kind, staged.record
        known = self._known.get(entry.key)
        problem = self._history.admit(
            kind,
            entry.key,
            staged.generation,
            entry.value,
            # A listing does not show removals, but the key is newer than its last known write.
            recreated=known is not None and entry.create_revision > known[2],
        )
        if problem is not None:
            self._view.report_fault(kind, problem, entry.key)
            return ()
        self._known[entry.key] = (kind, record.id if record else "", entry.mod_revision)
        if record is None:
            self._view.secret_values.rows[entry.key] = SealedRow(
                entry.value, staged.generation, entry.mod_revision, staged.epoch
            )
            return ()
        if known is not None and known[2] == entry.mod_revision:  # listed again, but unchanged
            return ()
        stored = Stored(record, staged.generation, entry.mod_revision, staged.epoch)
        return self._view.put(stored)

    def _remove(self, key: bytes) -> tuple[RecordChange, ...]:
        known = self._known.pop(key, None)
        if known is None:
            return ()
        kind, record_id, _ = known
        self._history.remove(key)
        if kind is Kind.SECRET_VALUE:
            self._view.secret_values.rows.pop(key, None)
            return ()
        return self._view.drop(kind, record_id)
