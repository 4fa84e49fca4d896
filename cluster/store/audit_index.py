"""An in-memory index that merges the records of all audit chains into commit order.

Each audit record is written by one storage engine transaction. So the transactions' revisions order
the records of all chains, without relying on clocks. The index takes 20 bytes for each record that
has not been trimmed. This module decrypts audit records, but does not check who may see them.
Verifying whole chains is left to `start_check`. Source: ADR 0011.
"""

import asyncio
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import AuditChainBroken, Unavailable
from strongroom.cluster.seal.keyring import PREFIX_SIZE
from strongroom.cluster.store.audit_chain import open_audit_record
from strongroom.cluster.store.records.audit import AuditRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import checkpoint_of

MAX_OPENED: Final = 10_000
"""The size limit of the cache of opened (decrypted) audit records.

Records, their log entries, and the changes and objects in those count towards it. Each takes a few
hundred bytes.
"""
MAX_RUN: Final = 500
"""The maximum number of audit records to pass to one call of `AuditIndex.read`.

Decryption blocks the event loop, so each call must be short.
"""


@dataclass(frozen=True, slots=True)
class Place:
    """The location of an audit record: its store revision, chain name and sequence number."""

    position: int
    """The engine revision of the transaction that wrote the audit record."""
    stream: str
    sequence: int


@dataclass(frozen=True, slots=True)
class Placed:
    """A decrypted audit record with its place in the log.

    `position` is the store revision at which the record was committed.
    """

    position: int
    record: AuditRecord


class AuditIndex:
    """An in-memory index of a store's audit records, in commit order.

    Records that are trimmed from the audit log are removed from the index too.
    """

    def __init__(self, store: SealedStore) -> None:
        self._store = store
        self._turn = asyncio.Lock()
        self._streams: list[str] = []
        self._numbers: dict[str, int] = {}
        self._positions = array("q")
        self._of_stream = array("I")
        self._sequences = array("q")
        self._last: dict[str, bytes] = {}
        """Maps each audit chain's name to the storage key of the chain's last indexed record."""
        self._opened: dict[int, Placed] = {}
        """A cache of decrypted audit records, keyed by the store revision that wrote each record.

        Caching helps because every search of the audit log reads the newest records.
        """
        self._opened_size = 0
        self._behind = 0
        """The revision up to which the audit log is trimmed, as far as this index knows."""

    async def refresh(self) -> int:
        """Update the index so that it has every audit record committed before this call.

        Returns the revision up to which the index is complete. Raises Unavailable if the engine
        cannot be read.
        """
        async with self._turn:
            revision = await self._store.barrier()
            self._drop_trimmed()
            found: list[tuple[int, int, int]] = []
            last: dict[str, bytes] = {}
            for stream in list(self._store.view.audit_streams):
                await self._scan_stream(stream, revision, found, last)
            # Update only after all streams were read: audit records of a failed refresh would never
            # be read again.
            self._last |= last
            for position, number, sequence in sorted(found):
                self._positions.append(position)
                self._of_stream.append(number)
                self._sequences.append(sequence)
            return revision

    def oldest_first(self, after: int, limit: int) -> Sequence[Place]:
        """Return the locations of the first `limit` audit records after store revision `after`."""
        start = bisect_right(self._positions, after)
        return [
            self._get_place(at) for at in range(start, min(start + limit, len(self._positions)))
        ]

    def newest_first(self, before: int, limit: int) -> Sequence[Place]:
        """Return the locations of the last `limit` audit records before store revision `before`.

        The newest record comes first.
        """
        end = bisect_left(self._positions, before)
        return [self._get_place(at) for at in range(end - 1, max(end - limit, 0) - 1, -1)]

    async def read(self, places: Sequence[Place]) -> list[Placed]:
        """Fetch and decrypt the audit records at `places`, and return them oldest first.

        Pass at most `MAX_RUN` places. Raises Unavailable if a trim has just removed a record.
        Raises AuditChainBroken if anything else has removed or moved a record.
        """
        opened = self._opened
        found = [opened[place.position] for place in places if place.position in opened]
        by_stream = sorted(
            (place.stream, place.sequence, place.position)
            for place in places
            if place.position not in opened
        )
        for stream, wanted in groupby(by_stream, key=itemgetter(0)):
            for run in _split_into_runs([(sequence, position) for _, sequence, position in wanted]):
                read = [_without_writes(placed) for placed in await self._read_run(stream, run)]
                self._add_to_cache(read)
                found += read
        return sorted(found, key=lambda placed: placed.position)

    def _add_to_cache(self, read: Sequence[Placed]) -> None:
        entries = [entry for placed in read for entry in placed.record.entries]
        items = sum(len(entry.changes) + len(entry.objects) for entry in entries)
        count = len(read) + len(entries) + items
        if self._opened_size + count > MAX_OPENED:
            self._opened, self._opened_size = {}, 0
        self._opened.update((placed.position, placed) for placed in read)
        self._opened_size += count

    def __len__(self) -> int:
        return len(self._positions)

    def _drop_trimmed(self) -> None:
        checkpoint = checkpoint_of(self._store)
        if checkpoint is None or checkpoint.revision == self._behind:
            return
        self._behind = checkpoint.revision
        self._opened, self._opened_size = {}, 0
        gone = bisect_right(self._positions, checkpoint.revision)
        del self._positions[:gone], self._of_stream[:gone], self._sequences[:gone]
        for head in checkpoint.heads:
            key = self._store.keyring.stream_key(head.stream, head.sequence)
            self._last[head.stream] = max(self._last.get(head.stream, b""), key)

    async def _scan_stream(
        self, stream: str, up_to: int, found: list[tuple[int, int, int]], last: dict[str, bytes]
    ) -> None:
        prefix = self._store.keyring.stream_prefix(stream)
        number, after = self._number(stream), self._last.get(stream)
        while True:
            page = await self._store.engine.list_page(prefix, after=after)
            for entry in page.entries:
                if entry.mod_revision > up_to:
                    return
                sequence = int.from_bytes(entry.key[PREFIX_SIZE:])
                found.append((entry.mod_revision, number, sequence))
                last[stream] = after = entry.key
            if not page.more:
                return

    def _number(self, stream: str) -> int:
        if stream not in self._numbers:
            self._numbers[stream] = len(self._streams)
            self._streams.append(stream)
        return self._numbers[stream]

    def _get_place(self, at: int) -> Place:
        return Place(self._positions[at], self._streams[self._of_stream[at]], self._sequences[at])

    async def _read_run(self, stream: str, run: Sequence[tuple[int, int]]) -> list[Placed]:
        """Fetch and decrypt consecutive records of the audit chain `stream`.

        `run` has a (sequence number, store revision) pair for each record.
        """
        keyring = self._store.keyring
        first, last = run[0][0], run[-1][0]
        prefix, after = keyring.stream_prefix(stream), keyring.stream_key(stream, first - 1)
        records: list[AuditRecord] = []
        while len(records) < len(run):
            page = await self._store.engine.list_page(
                prefix, after=after, limit=len(run) - len(records)
            )
            records += [open_audit_record(keyring, stream, entry) for entry in page.entries]
            if not page.entries:
                break
            after = page.entries[-1].key
        if [record.sequence for record in records] != list(range(first, last + 1)):
            await self._store.barrier()
            checkpoint = checkpoint_of(self._store)
            if checkpoint is not None and checkpoint.revision >= run[0][1]:
                raise Unavailable("the audit was trimmed while it was read; retry")
            raise AuditChainBroken(f"links of {stream} are missing")
        return [
            Placed(position, record) for (_, position), record in zip(run, records, strict=True)
        ]


def _without_writes(placed: Placed) -> Placed:
    """Return a copy of `placed` whose audit record has empty `writes` lists, to save memory.

    Only the integrity check in `start_check` needs these lists.
    """
    replace = msgspec.structs.replace
    entries = tuple(replace(entry, writes=()) for entry in placed.record.entries)
    return Placed(placed.position, replace(placed.record, entries=entries, writes=()))


def _split_into_runs(places: Sequence[tuple[int, int]]) -> Iterator[Sequence[tuple[int, int]]]:
    """Split sorted (sequence number, revision) pairs into runs of consecutive sequence numbers."""
    start = 0
    for at in range(1, len(places) + 1):
        if at == len(places) or places[at][0] != places[at - 1][0] + 1:
            yield places[start:at]
            start = at
