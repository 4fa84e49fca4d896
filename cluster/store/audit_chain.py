"""Creates, verifies and reads the hash chains that make the audit log tamper-evident.

A separate log file could miss a write, and could be edited. So the audit log is part of the store.
Each transaction also commits one *audit record*, called a "link" in messages and JSON. It contains:

- the transaction's log entries
- the engine key and generation (write counter) of each record written
- the hash of the previous audit record

With a single chain, every write in the cluster would wait for the previous write. So there are many
chains. A manager sends transactions through two *lanes* (see `batcher`), and each lane has its own
chain. Each start of the manager (a *boot*) begins new chains.

A stored chain is called a *stream*. Its engine keys consist of a common prefix and a sequence
number. The chain's first transaction writes an `AuditStreamRecord`, so that readers can find it.

An attacker could remove a chain's newest audit records and also undo their writes. The chain alone
does not detect that. Source: ADR 0011.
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
from strongroom.cluster.seal import envelope
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import PREFIX_SIZE, Keyring
from strongroom.cluster.store.records import audit
from strongroom.cluster.store.records.codec import decode_audit, encode

AUDIT_KIND: Final = envelope.AUDIT_KIND
"""The `kind` to pass to `seal_record` and `open_record` for an audit record.

As the `generation`, pass the audit record's sequence number to `seal_record`.
"""
NO_DIGEST: Final = bytes(32)
"""The "previous hash" of the first record in an audit chain, which has no predecessor."""
RECORDS_PER_PAGE: Final = 100
"""How many records are fetched at a time from each audit chain when chains are merged."""


@dataclass(frozen=True, slots=True)
class ChainHead:
    """The current end of an audit chain: the sequence number and hash of its last record.

    `sequence` is 0 if the chain is empty.
    """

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
        """Build the audit record that would come next in this chain.

        `entries` are the transaction's log entries. `writes` has a (storage key, generation) pair
        for each of the transaction's writes. Once the audit record is committed, pass it to `after`
        to get the new head of the chain.
        """
        return audit.AuditRecord(
            manager_id=self.manager_id,
            boot=self.boot,
            lane=self.lane,
            sequence=self.sequence + 1,
            previous=self.digest,
            entries=entries,
            writes=writes,
        )

    def after(self, record: audit.AuditRecord) -> ChainHead:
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
        """Return the record to store so that readers of the audit log can find this chain."""
        return audit.AuditStreamRecord(
            id=self.stream,
            manager_id=self.manager_id,
            boot=self.boot,
            lane=self.lane,
            started_at=started_at,
        )


def trimmed_head(head: audit.TrimmedHead) -> ChainHead:
    """Return the `ChainHead` from which a trimmed chain continues.

    `head` describes the last audit record that trimming removed from the store.
    """
    return ChainHead(head.manager_id, head.boot, head.lane, head.sequence, head.digest)


def writes_of(record: audit.AuditRecord) -> Iterator[tuple[bytes, int]]:
    """Yield (engine key, generation) for each write listed in the audit record.

    A generation of 0 means that the write was a deletion.
    """
    yield from record.writes
    for entry in record.entries:
        yield from entry.writes


async def read_chain(
    engine: Engine, keyring: Keyring, stream: str, up_to: int | None = None, behind: int = 0
) -> AsyncIterator[audit.AuditRecord]:
    """Yield the decrypted records of the audit chain named `stream`, oldest first.

    `behind` is the number of the last record to skip. `up_to` is the last store revision to
    include. Raises AuditChainBroken if a record has been altered or moved.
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
    """Yield the encrypted records of several audit chains, merged into commit order.

    `behind` maps each chain's name to the number of the last record to skip. `up_to` is the last
    store revision to include. Only `RECORDS_PER_PAGE` records per chain are in memory at a time.

    With `linearizable=False`, only the local etcd member is read, so no majority is needed.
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
) -> AsyncGenerator[Entry]:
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
    """Decrypt the storage engine's `entry` as a record of the audit chain `stream`.

    Raises AuditChainBroken if decryption fails or the record is stored in the wrong place.
    """
    try:
        opened = open_record(keyring, kind=AUDIT_KIND, engine_key=entry.key, sealed=entry.value)
        record = decode_audit(opened.plaintext)
    except OpenFailed:
        raise AuditChainBroken(f"a link of {stream} cannot be opened") from None
    sequence = int.from_bytes(entry.key[PREFIX_SIZE:])
    if (record.stream, record.sequence, opened.generation) != (stream, sequence, sequence):
        raise AuditChainBroken(f"a link of {stream} is stored under a wrong key")
    return record
