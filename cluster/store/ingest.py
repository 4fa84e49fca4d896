"""Ingest: updates the view from the engine, and rejects invalid records.

Opens records, compares their kind and id with the blinded key, checks them against `history`, and
follows the watch. An invalid record is reported, and reads that depend on it are refused; it is
never skipped. First lists everything at one revision, then follows the watch; if that history was
compacted, lists again and applies the differences.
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
"""Records per page, if they are small."""
YIELD_RECORDS: Final = 1_000
"""Records that are opened without yielding to other tasks."""
FREEZE_RECORDS: Final = 10_000
"""From this many records on they are excluded from cyclic garbage collection. They contain no
cycles, and each full collection would stop the process to scan them all."""


class _Staged(msgspec.Struct, frozen=True):
    """An opened entry that is not in the view yet."""

    kind: Kind
    entry: Entry
    generation: int
    epoch: int
    record: Record | None
    """None for a secret value, which stays sealed."""


class Ingest:
    """Updates a view from an engine."""

    def __init__(
        self, engine: Engine, cell: KeyringCell, view: View, history: History, own: OwnWrites
    ) -> None:
        self._engine = engine
        self._own = own
        self._cell = cell
        self._view = view
        self._history = history
        keyring = cell.keyring
        # The index key does not change, so neither do the prefixes.
        self._prefixes = {kind: keyring.kind_prefix(kind.value) for kind in Kind}
        self._kinds = {prefix: kind for kind, prefix in self._prefixes.items()}
        view.format = keyring.format
        self._known: dict[bytes, tuple[Kind, str, int]] = {}
        """Engine key -> kind, id ("" for a secret value) and mod_revision of all records in the
        view."""

    async def load(self) -> None:
        """List every kind at one revision and update the view with the differences.

        Raises StoreRolledBack if the engine is behind the view.
        """
        for _ in range(LIST_ATTEMPTS):
            try:
                return await self._list_all()
            except errors.Compacted as compacted:
                log.info("store.listing_compacted", revision=compacted.revision)
        raise errors.Unavailable("the store changes faster than it can be listed; retry")

    async def follow(self) -> None:
        """Apply every change until cancelled; raises only errors that a retry cannot solve."""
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
        """Include the records in garbage collection again, once the store is closed.

        A store is part of a reference cycle, so it would otherwise stay in memory for ever.
        """
        gc.unfreeze()

    def apply(self, batch: WatchBatch) -> None:
        """Apply all changes of one revision, then make the revision visible."""
        changes = [one for change in batch.changes for one in self._change(change)]
        self._view.publish(batch.revision, tuple(changes))

    def _change(self, change: Change) -> tuple[RecordChange, ...]:
        entry = change.entry
        if entry.key == KEYRING_KEY:
            self._take_keyring(None if change.deleted else entry)
            return ()
        if change.deleted:
            return self._remove(entry.key)
        kind = self.kind_of(entry.key)
        if kind is None:
            self._check_link_unchanged(entry)
            return ()
        staged = self._open(kind, entry)
        return () if staged is None else self._take(staged)

    def _check_link_unchanged(self, entry: Entry) -> None:
        """Report an audit link that was overwritten: a manager writes each one once."""
        # The keys that are rewritten all the time, for barriers, have the sequence number 0.
        if entry.create_revision == entry.mod_revision or not any(entry.key[PREFIX_SIZE:]):
            return
        for stream in self._view.audit_streams.rows:
            if entry.key.startswith(self._cell.keyring.stream_prefix(stream)):
                self._view.fault(AUDIT, f"a link of {stream} was overwritten")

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
        """Return the kind whose keyspace a key lies in."""
        return self._kinds.get(key[:PREFIX_SIZE])

    async def _list_all(self) -> None:
        page = await self._engine.list_page(KEYRING_KEY, limit=1)
        revision = page.revision
        if revision < self._view.revision:
            self._view.fault(ALL_KINDS, "the engine's revision went back")
            raise errors.StoreRolledBack
        self._take_keyring(page.entries[0] if page.entries else None)
        if not (self._known or self._view.revision):
            await self._fill(revision)
            return
        staged: list[_Staged] = []
        listed: set[bytes] = set()
        for kind in Kind:
            async for entries in self._pages(self._prefixes[kind], revision):
                listed.update(entry.key for entry in entries)
                opened = (self._open(kind, entry) for entry in entries)
                staged += [one for one in opened if one is not None]
        # No await from here on, so that no reader sees a partial listing.
        changes = [one for key in self._known.keys() - listed for one in self._remove(key)]
        changes += [change for one in staged for change in self._take(one)]
        self._view.publish(revision, tuple(changes))

    async def _fill(self, revision: int) -> None:
        """Apply the first listing page by page, as nobody reads the view yet.

        Collecting it first would need twice the memory. If it fails, the next listing applies the
        differences.
        """
        gc.disable()
        try:
            for kind in Kind:
                async for entries in self._pages(self._prefixes[kind], revision):
                    for entry in entries:
                        opened = self._open(kind, entry)
                        if opened is not None:
                            self._take(opened)
        finally:
            gc.enable()
        if len(self._known) >= FREEZE_RECORDS:
            gc.freeze()
        self._view.publish(revision, ())

    async def _pages(self, prefix: bytes, revision: int) -> AsyncIterator[tuple[Entry, ...]]:
        """Yield the entries of a prefix. The engine reads each page while the last is opened."""
        reading = asyncio.create_task(self._page(prefix, None, revision))
        try:
            more = True
            while more:
                page = await reading
                if more := page.more:
                    after = page.entries[-1].key
                    reading = asyncio.create_task(self._page(prefix, after, revision))
                for at in range(0, len(page.entries), YIELD_RECORDS):
                    yield page.entries[at : at + YIELD_RECORDS]
                    await asyncio.sleep(0)
        finally:
            reading.cancel()

    async def _page(self, prefix: bytes, after: bytes | None, revision: int) -> Page:
        """Return a page, with retries.

        An engine may stall for longer than one read retries, and a listing that started again each
        time might never finish.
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

    def _take_keyring(self, entry: Entry | None) -> None:
        if entry is None:
            if self._cell.stored:
                self._view.fault(KEYRING, "the stored keyring was removed")
            return
        try:
            self._cell.take(entry)
            self._view.format = self._cell.keyring.format
        except (errors.IntegrityError, errors.Locked) as error:
            self._view.fault(KEYRING, error.message)

    def _open(self, kind: Kind, entry: Entry) -> _Staged | None:
        """Open an entry; None for a fault, which is reported."""
        try:
            return self._open_kind(kind, entry)
        except errors.OpenFailed:
            self._view.fault(kind, "a record cannot be opened", entry.key)
        except errors.IntegrityError as error:
            self._view.fault(kind, error.message, entry.key)
        return None

    def _open_kind(self, kind: Kind, entry: Entry) -> _Staged:
        key, sealed = entry.key, entry.value
        if kind is Kind.SECRET_VALUE:
            header = peek(sealed)
            return _Staged(kind, entry, header.generation, header.epoch, None)
        own = self._own.plaintext(key, sealed)
        if own is not None:
            header = peek(sealed)
            return _Staged(kind, entry, header.generation, header.epoch, decode(kind, own))
        keyring = self._cell.keyring
        opened = open_record(keyring, kind=kind, engine_key=key, sealed=sealed)
        record = decode(kind, opened.plaintext)
        if keyring.engine_key(kind, record.id) != key:
            raise errors.IntegrityError("a record is stored under the key of another record")
        return _Staged(kind, entry, opened.generation, opened.epoch, record)

    def _take(self, staged: _Staged) -> tuple[RecordChange, ...]:
        entry, kind, record = staged.entry, staged.kind, staged.record
        known = self._known.get(entry.key)
        wrong = self._history.admit(
            kind,
            entry.key,
            staged.generation,
            entry.value,
            recreated=known is not None and entry.create_revision > known[2],
        )
        if wrong is not None:
            self._view.fault(kind, wrong, entry.key)
            return ()
        self._known[entry.key] = (kind, record.id if record else "", entry.mod_revision)
        if record is None:
            self._view.secret_values.rows[entry.key] = SealedRow(
                entry.value, staged.generation, entry.mod_revision, staged.epoch
            )
            return ()
        if known is not None and known[2] == entry.mod_revision:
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
