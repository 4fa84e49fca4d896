"""The audit log: chains of entries from which nothing can be removed or changed unnoticed.

A log file beside the store could miss a write, and could be edited. So the entries are part of the
store. Each transaction appends one *audit record*, with its entries and with the engine key and
generation of each record that it writes. An audit record and its writes are committed together, so
neither exists without the other. Each audit record contains the digest of the previous one.
Messages and JSON call an audit record a "link".

With one chain for the cluster, every write would have to wait for the one before it. So there is a
chain for each manager, each start of that manager (*boot*), and each of its two senders (*lanes*,
see `batcher`). A chain is stored as a *stream*: keys with a common prefix, followed by the number
of the audit record. Its first transaction also registers it (`AuditStreamRecord`), so that readers
find it.

A chain cannot show that its newest audit records were removed together with the writes that they
record. This module creates, verifies and reads audit records. Source: ADR 0011.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from heapq import heapify, heappop, heapreplace
from typing import Final

from strongroom.cluster.engine.interface import Engine, Entry, Page
from strongroom.cluster.protocol.errors import AuditChainBroken, OpenFailed
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import PREFIX_SIZE, Keyring
from strongroom.cluster.store.records import audit
from strongroom.cluster.store.records.codec import decode_audit, encode

AUDIT_KIND: Final = "audit"
"""The kind under which audit records are sealed, with their sequence number as generation."""
NO_DIGEST: Final = bytes(32)
"""The placeholder for the previous record's digest in the first record of a chain."""
RECORDS_PER_PAGE: Final = 100
"""How many audit records of each chain are in memory when several chains are read together."""


@dataclass(frozen=True, slots=True)
class ChainHead:
    """The end of an audit chain: the number and digest of its last record (0 if it is empty)."""

    manager_id: ManagerId
    boot: str
    lane: int
    sequence: int = 0
    digest: bytes = NO_DIGEST

    @property
    def stream(self) -> str:
        """The name under which the chain's audit records are stored."""
        return audit.audit_stream(self.manager_id, self.boot, self.lane)

    def build_next_record(
        self, entries: tuple[audit.AuditEntry, ...], writes: tuple[tuple[bytes, int], ...]
    ) -> audit.AuditRecord:
        """Return the next audit record; call `after` once it is committed."""
        return audit.AuditRecord(
            manager_id=self.manager_id,
            boot=self.boot,
            lane=self.lane,
            sequence=self.sequence + 1,
            previous=self.digest,
            entries=entries,
            writes=writes,
        )

    def after(self, record: audit.AuditRecord) -> "ChainHead":
        """Return the chain's head after `record` was committed.

        Raises AuditChainBroken if `record` does not continue the chain.
        """
        if record != self.build_next_record(record.entries, record.writes):
            raise AuditChainBroken(
                f"link {record.sequence} of {self.stream} does not follow link {self.sequence}"
            )
        return ChainHead(
            self.manager_id, self.boot, self.lane, record.sequence, sha256(encode(record)).digest()
        )

    def registration(self, started_at: float) -> audit.AuditStreamRecord:
        """Return the record that registers the chain."""
        return audit.AuditStreamRecord(
            id=self.stream,
            manager_id=self.manager_id,
            boot=self.boot,
            lane=self.lane,
            started_at=started_at,
        )


def trimmed_head(head: audit.TrimmedHead) -> ChainHead:
    """Return the head from which a chain continues after it was trimmed (see `audit_trim`)."""
    return ChainHead(head.manager_id, head.boot, head.lane, head.sequence, head.digest)


def writes_of(record: audit.AuditRecord) -> Iterator[tuple[bytes, int]]:
    """Yield (engine key, generation) of each write in an audit record; 0 means a removal."""
    yield from record.writes
    for entry in record.entries:
        yield from entry.writes


async def read_chain(
    engine: Engine, keyring: Keyring, stream: str, up_to: int | None = None, behind: int = 0
) -> AsyncIterator[audit.AuditRecord]:
    """Yield the audit records of a stream in order, up to the revision `up_to`.

    Begins after the audit record with the number `behind`; earlier audit records are not opened.
    Raises AuditChainBroken for an audit record that cannot be opened or is stored under a wrong
    key.
    """
    prefix = keyring.stream_prefix(stream)
    after = keyring.stream_key(stream, behind) if behind else None
    while True:
        # Audit records are only appended, so the pages may be read at different revisions.
        page = await engine.list_page(prefix, after=after)
        for entry in page.entries:
            if up_to is not None and entry.mod_revision > up_to:
                return
            yield open_audit_record(keyring, stream, entry)
        if not page.more:
            return
        after = page.entries[-1].key


async def read_in_commit_order(
    engine: Engine,
    keyring: Keyring,
    behind: Mapping[str, int],
    up_to: int,
    *,
    linearizable: bool = True,
) -> AsyncIterator[Entry]:
    """Yield the sealed audit records of several chains by revision, up to revision `up_to`.

    `behind` maps each chain's stream to the number of the last record to skip. Only one page of
    each chain is in memory. Without `linearizable`, only this manager's member is read, which needs
    no majority.
    """
    list_page = partial(engine.list_page, limit=RECORDS_PER_PAGE, linearizable=linearizable)
    streams = [_fetch_sealed_records(list_page, keyring, *start, up_to) for start in behind.items()]
    first = [(await anext(stream, None), number) for number, stream in enumerate(streams)]
    heads = [(entry.mod_revision, number, entry) for entry, number in first if entry is not None]
    heapify(heads)
    while heads:
        _, number, entry = heads[0]
        yield entry
        following = await anext(streams[number], None)
        if following is None:
            heappop(heads)
        else:
            heapreplace(heads, (following.mod_revision, number, following))


async def _fetch_sealed_records(
    list_page: Callable[..., Awaitable[Page]],
    keyring: Keyring,
    stream: str,
    behind: int,
    up_to: int,
) -> AsyncGenerator[Entry, None]:
    prefix, after = keyring.stream_prefix(stream), keyring.stream_key(stream, behind)
    while True:
        page = await list_page(prefix, after=after)
        for entry in page.entries:
            if entry.mod_revision > up_to:
                return
            yield entry
        if not page.more:
            return
        after = page.entries[-1].key


def open_audit_record(keyring: Keyring, stream: str, entry: Entry) -> audit.AuditRecord:
    """Return the audit record in an engine entry. Raises AuditChainBroken."""
    try:
        opened = open_record(keyring, kind=AUDIT_KIND, engine_key=entry.key, sealed=entry.value)
        record = decode_audit(opened.plaintext)
    except OpenFailed:
        raise AuditChainBroken(f"a link of {stream} cannot be opened") from None
    sequence = int.from_bytes(entry.key[PREFIX_SIZE:])
    if (record.stream, record.sequence, opened.generation) != (stream, sequence, sequence):
        raise AuditChainBroken(f"a link of {stream} is stored under a wrong key")
    return record
