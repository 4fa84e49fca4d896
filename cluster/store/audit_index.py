"""An index of all audit records in commit order, which turns the chains into one list.

Each audit record is written by one engine transaction, so revisions order the records of all
chains, independent of clocks. The index is in memory, with 20 bytes for each record after the
checkpoint. This module decrypts audit records, but does not check who may see them, and
`start_check` verifies whole chains. Source: ADR 0011.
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
"""The most audit records and entries in the cache; each takes a few hundred bytes."""
MAX_RUN: Final = 500
"""The most audit records that are decrypted without yielding to other tasks."""


@dataclass(frozen=True, slots=True)
class Place:
    """The position of an audit record in the store."""

    position: int
    """The engine revision of the transaction that wrote the audit record."""
    stream: str
    sequence: int


@dataclass(frozen=True, slots=True)
class Placed:
    """An audit record and its position."""

    position: int
    record: AuditRecord


class AuditIndex:
    """Lists the audit records of one store in commit order, and drops those that are trimmed."""

    def __init__(self, store: SealedStore) -> None:
        self._store = store
        self._turn = asyncio.Lock()
        self._streams: list[str] = []
        self._numbers: dict[str, int] = {}
        self._positions = array("q")
        self._of_stream = array("I")
        self._sequences = array("q")
        self._last: dict[str, bytes] = {}
        """Stream -> key of its last indexed audit record."""
        self._opened: dict[int, Placed] = {}
        """Decrypted audit records by position, cached because every search reads the newest."""
        self._opened_size = 0
        self._behind = 0
        """Revision of the checkpoint up to which audit records were dropped."""

    async def refresh(self) -> int:
        """Add every audit record that was committed before the call to the index.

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
        """Return up to `limit` places with positions greater than `after`, oldest first."""
        start = bisect_right(self._positions, after)
        return [
            self._get_place(at) for at in range(start, min(start + limit, len(self._positions)))
        ]

    def newest_first(self, before: int, limit: int) -> Sequence[Place]:
        """Return up to `limit` places with positions less than `before`, newest first."""
        end = bisect_left(self._positions, before)
        return [self._get_place(at) for at in range(end - 1, max(end - limit, 0) - 1, -1)]

    async def read(self, places: Sequence[Place]) -> list[Placed]:
        """Return the audit records at `places` (at most `MAX_RUN`), oldest first.

        Raises Unavailable if they were trimmed meanwhile, AuditChainBroken if one is missing or
        stored under a wrong key.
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
        count = sum(1 + len(placed.record.entries) for placed in read)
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
        """Return audit records of one chain with consecutive sequence numbers."""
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
    """Return an audit record without its large lists of writes; only `start_check` needs them."""
    replace = msgspec.structs.replace
    entries = tuple(replace(entry, writes=()) for entry in placed.record.entries)
    return Placed(placed.position, replace(placed.record, entries=entries, writes=()))


def _split_into_runs(places: Sequence[tuple[int, int]]) -> Iterator[Sequence[tuple[int, int]]]:
    """Yield runs of (sequence, position) with consecutive sequence numbers."""
    start = 0
    for at in range(1, len(places) + 1):
        if at == len(places) or places[at][0] != places[at - 1][0] + 1:
            yield places[start:at]
            start = at
