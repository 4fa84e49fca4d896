"""Replays the history of the store's records, one revision at a time.

It loads the records of selected types as of a starting revision. It then yields the changes in each
later revision, together with their audit entries.

The history comes from the storage engine, because a manager's view has only the newest state. It
does not go back for ever: the engine compacts old revisions, and old encryption keys are destroyed.

This module checks no access rights, and never decrypts secret values.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Collection
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.engine.interface import Change, Entry, WatchBatch, list_entries
from strongroom.cluster.protocol import errors
from strongroom.cluster.seal.envelope import open_record, peek
from strongroom.cluster.store.audit_chain import AUDIT_KIND
from strongroom.cluster.store.key_epochs import KEYRING_KEY
from strongroom.cluster.store.records.audit import AuditEntry, AuditRecord
from strongroom.cluster.store.records.codec import decode, decode_audit
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.view import RecordChange

YIELD_RECORDS: Final = 50
"""How many records are decrypted before yielding to the event loop."""


@dataclass(frozen=True, slots=True)
class AuditedChange:
    """A change of one record, and the audit entry of the write, if there is one."""

    change: RecordChange
    entry: AuditEntry | None


@dataclass(frozen=True, slots=True)
class RevisionChanges:
    """The changes that one revision made to the watched record types. Often there are none."""

    revision: int
    changes: tuple[AuditedChange, ...]


class RecordHistory:
    """Reads past and new changes to records of the given `kinds`, for one event stream."""

    def __init__(self, store: SealedStore, kinds: Collection[Kind]) -> None:
        if Kind.SECRET_VALUE in kinds:
            raise errors.InvariantViolation("the history of secret values cannot be read")
        self._store = store
        self._kinds = frozenset(kinds)
        self._known: dict[bytes, Record] = {}
        self.since = 0
        """The starting revision: `revisions()` yields only later revisions."""
        self.cut = False
        """Whether the whole history was requested, but its oldest revisions are gone."""

    async def begin(self, since: int | None) -> None:
        """Load the records as of revision `since`, which is where the replay starts.

        If `since` is None, the oldest readable revision is used. Raises HistoryGone if that
        revision is no longer available, and the storage engine's errors.
        """
        store = self._store
        if since is None:
            since, self.cut = await self._find_history_start()
        self.since = since
        if since == store.view.revision:
            # No await in this block, so the view does not change meanwhile.
            for kind in self._kinds:
                for stored in store.view.table(kind).values():
                    key = store.keyring.engine_key(kind.value, stored.record.id)
                    self._known[key] = stored.record
            return
        try:
            for kind in self._kinds:
                await self._list(kind, since)
        except errors.Compacted, errors.OpenFailed:
            raise await self._make_history_gone_error() from None

    async def revisions(self) -> AsyncGenerator[RevisionChanges]:
        """Yield the changes of each revision after `self.since`, in order and indefinitely.

        Raises HistoryGone if the consumer falls so far behind that the next revision has been
        compacted.
        """
        batches = self._store.engine.watch(b"", self.since + 1)
        try:
            async for batch in batches:
                yield self._changes_of(batch)
        except errors.Compacted, errors.OpenFailed:
            raise await self._make_history_gone_error() from None

    async def _list(self, kind: Kind, at: int) -> None:
        number = 0
        async for entry in self._entries_at(kind, at):
            self._known[entry.key] = self._open_record(kind, entry)
            number += 1
            if number % YIELD_RECORDS == 0:
                await asyncio.sleep(0)

    def _entries_at(self, kind: Kind, at: int) -> AsyncIterator[Entry]:
        return list_entries(self._store.engine, self._store.keyring.kind_prefix(kind.value), at)

    def _changes_of(self, batch: WatchBatch) -> RevisionChanges:
        changes = [self._change(change) for change in batch.changes]
        changed = [change for change in changes if change is not None]
        if not changed:
            return RevisionChanges(batch.revision, ())
        entries = self._entries(batch)
        audited = (AuditedChange(change, entries.get(key)) for key, change in changed)
        return RevisionChanges(batch.revision, tuple(audited))

    def _change(self, change: Change) -> tuple[bytes, RecordChange] | None:
        key = change.entry.key
        kind = self._store.kind_of(key)
        if kind not in self._kinds:
            return None
        before = self._known.pop(key, None)
        after = None if change.deleted else self._open_record(kind, change.entry)
        if after is not None:
            self._known[key] = after
        record = after or before
        # Resealing a record, for example with another epoch, is not a change.
        if record is None or before == after:
            return None
        return key, RecordChange(kind, record.id, before, after)

    def _open_record(self, kind: Kind, entry: Entry) -> Record:
        """Decrypt and decode the record in a storage entry. Raises OpenFailed if that fails.

        A failure does not prove tampering here, because the key for an old entry may have been
        destroyed. Tampering with current records is detected by the manager's view.
        """
        keyring = self._store.keyring
        opened = open_record(keyring, kind=kind.value, engine_key=entry.key, sealed=entry.value)
        record = decode(kind, opened.plaintext)
        if keyring.engine_key(kind.value, record.id) != entry.key:
            raise errors.OpenFailed
        return record

    def _entries(self, batch: WatchBatch) -> dict[bytes, AuditEntry]:
        """Map each storage key written in `batch` to the audit entry that records the write."""
        entries: dict[bytes, AuditEntry] = {}
        for change in batch.changes:
            audit_record = None if change.deleted else self._open_audit_record(change.entry)
            for entry in audit_record.entries if audit_record is not None else ():
                entries.update(dict.fromkeys((key for key, _ in entry.writes), entry))
        return entries

    def _open_audit_record(self, entry: Entry) -> AuditRecord | None:
        """Return the audit record in a storage entry, or None for any other entry."""
        keyring = self._store.keyring
        if entry.key == KEYRING_KEY or self._store.kind_of(entry.key) is not None:
            return None
        try:
            opened = open_record(keyring, kind=AUDIT_KIND, engine_key=entry.key, sealed=entry.value)
            audit_record = decode_audit(opened.plaintext)
        except errors.OpenFailed:
            return None
        stream = audit_record.stream
        return (
            audit_record if keyring.stream_key(stream, audit_record.sequence) == entry.key else None
        )

    async def _make_history_gone_error(self) -> errors.HistoryGone:
        oldest, _ = await self._find_history_start()
        if oldest <= self.since:
            # A state that was tampered with, or that lost its key a moment ago.
            return errors.HistoryGone()
        return errors.HistoryGone(
            f"history starts at revision {self._store.revision(oldest)}; follow from there, "
            "and list the objects for their current state"
        )

    async def _find_history_start(self) -> tuple[int, bool]:
        """Return the revision where readable history starts, and whether any history is lost."""
        retained, compacted = await self._find_oldest_retained()
        if self._store.keyring_revision <= retained:
            return retained, compacted
        readable = await self._oldest_readable(retained)
        return readable, compacted or readable > retained

    async def _find_oldest_retained(self) -> tuple[int, bool]:
        first: AsyncIterator[WatchBatch] = self._store.engine.watch(b"", 1)
        try:
            async for batch in first:
                return batch.revision, False
        except errors.Compacted as compacted:
            return compacted.revision, True
        raise errors.InvariantViolation("a watch does not end by itself")

    async def _oldest_readable(self, retained: int) -> int:
        """Return the oldest revision from which the history can still be decrypted.

        `retained` is the oldest revision in the storage engine. The result is later than that if
        some old records were encrypted with a key that has been destroyed.
        """
        until = self._store.keyring_revision
        lost = {
            entry.key
            for kind in self._kinds
            async for entry in self._entries_at(kind, retained)
            if not self._has_key(entry)
        }
        readable = retained
        async for batch in self._store.engine.watch(b"", retained + 1):
            before = bool(lost)
            for change in batch.changes:
                if self._store.kind_of(change.entry.key) not in self._kinds:
                    continue
                if change.deleted or self._has_key(change.entry):
                    lost.discard(change.entry.key)
                else:
                    lost.add(change.entry.key)
            if before or lost:
                readable = batch.revision
            if batch.revision >= until:
                return readable
        raise errors.InvariantViolation("a watch does not end by itself")

    def _has_key(self, entry: Entry) -> bool:
        """Return whether the keyring still has a key that opens the record in `entry`."""
        keyring = self._store.keyring
        try:
            epoch = peek(entry.value).epoch
        except errors.OpenFailed:
            return False
        return epoch in keyring.epochs and epoch >= keyring.audit_only_below
