"""Copies a whole store into an empty storage engine, re-encrypting every record.

For a migration or a quorum recovery, the source is an engine that nobody writes to. For a restore,
the source is a backup.

The copy gets a new encryption key, and none of the old ones. So it cannot decrypt any ciphertext
from the source. Engine keys, ids, generations and the contents of audit records stay the same.

The audit log is ordered by revision. To preserve that order, each audit record is copied in its own
transaction. Finally the copy is made durable, read back, and compared with a digest of what was
written.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from strongroom.cluster.engine import interface
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.envelope import open_record, reseal_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.audit_chain import AUDIT_KIND, read_in_commit_order
from strongroom.cluster.store.key_epochs import KEYRING_KEY
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind

BATCH: Final = 100
BATCH_BYTES: Final = 512 * 1024


class Sealed(NamedTuple):
    """A record or audit record as an engine stores it."""

    kind: str
    key: bytes
    value: bytes


Source = Callable[[], AsyncIterator[Sealed]]
"""A function that yields a whole store: every record, then the audit records in commit order."""


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """Count and digest of the sealed records and audit records in an engine."""

    count: int
    digest: str


@dataclass(slots=True)
class _Content:
    """Computes a checksum of a store's content, record by record, to verify a copy."""

    count: int = 0
    _sum: int = 0
    """The sum of the digests of all records seen so far.

    A sum is independent of the order of the records, which differs between a backup and an engine.
    """

    def add(self, key: bytes, sealed: bytes) -> None:
        self._sum += int.from_bytes(aead.digest(key + sealed))
        self.count += 1

    def fingerprint(self) -> Fingerprint:
        return Fingerprint(self.count, f"{self._sum:x}")


def engine_source(engine: interface.Engine, keyring: Keyring) -> Source:
    """Return a `Source` that reads a whole engine. Nobody may write to the engine meanwhile."""

    async def entries() -> AsyncIterator[Sealed]:
        streams: list[str] = []
        head = (await engine.list_page(KEYRING_KEY, limit=1)).revision
        for kind in Kind:
            async for entry in interface.list_entries(
                engine, keyring.kind_prefix(kind.value), head
            ):
                found = Sealed(kind.value, entry.key, entry.value)
                if kind is Kind.AUDIT_STREAM:
                    streams.append(_read_stream_id(keyring, found))
                yield found
        after = dict.fromkeys(streams, 0)
        async for entry in read_in_commit_order(engine, keyring, after, head):
            yield Sealed(AUDIT_KIND, entry.key, entry.value)

    return entries


def keyring_for_copy(keyring: Keyring, entropy: Entropy) -> Keyring:
    """Return a keyring for a copy of the store, with one new encryption key and no old ones.

    The index key, from which engine keys are computed, stays the same.
    """
    fresh = keyring.with_new_epoch(entropy)
    for epoch in keyring.epochs:
        fresh = fresh.without_epoch(epoch)
    return fresh


@dataclass(slots=True)
class StoreCopy:
    """Copies a store to an empty engine."""

    source: Source
    target: interface.Engine
    keyring: Keyring
    """The keyring of the store that is being copied."""
    successor: Keyring
    entropy: Entropy
    _content: _Content = field(default_factory=_Content, init=False)

    async def steps(
        self,
        root_key: SecretBytes,
        make_durable: Callable[[], Awaitable[interface.Engine]],
        count: int | None = None,
    ) -> AsyncIterator[str]:
        """Copy the store and verify the copy, yielding a progress message at each step.

        `root_key` encrypts the keyring of the copy. `make_durable` flushes the target to disk, and
        returns the engine that is the target from then on. `count` is the total for messages such
        as "copied 10 of 500"; if it is None, the source is counted first.

        Raises the same errors as `run`, and IntegrityError if the verification fails.
        """
        if count is None:
            count = 0
            async for _ in self.source():
                count += 1
        async for done in self.run(root_key):
            yield f"copied {done} of {count}"
        yield "comparing"
        self.target = await make_durable()
        await self.compare()

    @property
    def copied(self) -> Fingerprint:
        """The count and digest of the records that were written to the target engine."""
        return self._content.fingerprint()

    async def compare(self) -> None:
        """Raise IntegrityError if the engine's content differs from what was written."""
        found = _Content()
        async for sealed in engine_source(self.target, self.successor)():
            found.add(sealed.key, sealed.value)
        if found.fingerprint() != self.copied:
            raise errors.IntegrityError("the copy differs from the store; nothing was changed")

    async def run(self, root_key: SecretBytes) -> AsyncIterator[int]:
        """Copy all records and audit records, and periodically yield the number copied so far.

        Raises AlreadyExists if the target engine already contains a store, IntegrityError if a
        record cannot be decrypted, and Unavailable if a write to the target fails.
        """
        wrapped = self.successor.wrap(root_key, self.entropy)
        await self._commit([interface.Put(KEYRING_KEY, wrapped)], [interface.Absent(KEYRING_KEY)])
        self._content = _Content()
        done, reported = 0, 0
        async with aclosing(self._build_batches()) as batches:
            batch = await anext(batches, None)
            while batch is not None:
                # The engine writes one batch while the next one is sealed.
                writing = asyncio.ensure_future(self._commit(batch))
                await asyncio.sleep(0)
                try:
                    batch = await anext(batches, None)
                finally:
                    done += await writing
                if done - reported >= BATCH:
                    reported = done
                    yield done
        yield done

    async def _build_batches(self) -> AsyncGenerator[list[interface.Operation]]:
        """Re-encrypt all source records, and yield them in batches that each fit a transaction."""
        batch: list[interface.Operation] = []
        size = 0
        async for sealed in self.source():
            put = self._reseal(sealed)
            is_audit = sealed.kind == AUDIT_KIND
            if batch and (is_audit or len(batch) == BATCH or size + len(put.value) > BATCH_BYTES):
                yield batch
                batch, size = [], 0
            batch.append(put)
            size += len(put.value)
        if batch:
            yield batch

    def _reseal(self, sealed: Sealed) -> interface.Put:
        try:
            value = reseal_record(
                self.keyring,
                self.successor,
                kind=sealed.kind,
                engine_key=sealed.key,
                sealed=sealed.value,
                entropy=self.entropy,
            )
        except errors.OpenFailed:
            raise _make_unreadable_error(sealed) from None
        self._content.add(sealed.key, value)
        return interface.Put(sealed.key, value)

    async def _commit(
        self, batch: list[interface.Operation], compares: list[interface.Compare] | None = None
    ) -> int:
        """Write `batch` to the target engine, and return the number of operations in the batch.

        `compares` are conditions that check that the target has no store yet. Raises AlreadyExists
        if they fail.
        """
        request_id = self.entropy.token(interface.REQUEST_ID_SIZE)
        match await self.target.transact(request_id, compares or [], batch):
            case interface.Committed():
                return len(batch)
            case interface.CompareFailed():
                raise errors.AlreadyExists(
                    "the new engine already contains a store; delete its data"
                )
            case interface.OutcomeUnknown():
                raise errors.OutcomeUnknown


def _read_stream_id(keyring: Keyring, sealed: Sealed) -> str:
    """Decrypt the record that registers an audit chain, and return the chain's id."""
    try:
        opened = open_record(keyring, kind=sealed.kind, engine_key=sealed.key, sealed=sealed.value)
    except errors.OpenFailed:
        raise _make_unreadable_error(sealed) from None
    return decode(Kind.AUDIT_STREAM, opened.plaintext).id


def _make_unreadable_error(sealed: Sealed) -> errors.IntegrityError:
    return errors.IntegrityError(
        f"a record of kind {sealed.kind} cannot be opened; see docs/how-to/audit.md#integrity"
    )
