"""Batches: turns the steps of writes into compares and operations on blinded keys, merges
concurrent writes into one engine transaction, and finds which of them conflicted.

Pure, apart from the futures that receive the results; `batcher` sends the transactions. A written
record gets a generation one above the state it replaces or, if it is new, above every generation
that this manager has seen for its id (`history`).
"""

from asyncio import Future
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from strongroom.cluster.engine import interface
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.seal.envelope import seal_record, sealed_size
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.history import History
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.codec import check_writable, encode
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.rollout_journal import next_step_id
from strongroom.cluster.store.steps import (
    Create,
    Remove,
    Replace,
    Require,
    RequireAbsent,
    Step,
    Write,
)
from strongroom.cluster.store.tables import Stored

MAX_WRITES: Final = 40
LARGE_BYTES: Final = 256 * 1024
"""Size limit of a batch; a larger write is sent alone."""
OWN_OPERATIONS: Final = 3
"""Operations reserved for request id, audit link and registration; as many compares are
reserved."""
AUDIT_BYTES: Final = 16 * 1024
"""Bytes reserved for keys, registration and padding of the audit link."""
AUDIT_GROWTH = 1.2
"""Factor by which padding may enlarge an entry's share of the audit link."""


class PlainPut(msgspec.Struct, frozen=True, gc=False):
    """A record to be sealed and written."""

    kind: str
    key: bytes
    generation: int
    plaintext: bytes

    def __repr__(self) -> str:
        return f"PlainPut(kind={self.kind!r}, generation={self.generation})"


@dataclass(slots=True, eq=False)
class Pending:
    """A write waiting for its batch."""

    done: Future[int]
    """Receives the revision or an error."""
    compares: tuple[interface.Compare, ...]
    guards: tuple[interface.Compare, ...]
    creates: frozenset[bytes]
    """Keys that must be absent because the write creates them."""
    puts: tuple[PlainPut, ...]
    ready: tuple[interface.Operation, ...]
    """Removals, and values that are already encrypted (the wrapped keyring)."""
    audit: tuple[AuditEntry, ...]
    writes: tuple[tuple[bytes, int], ...]
    """(blinded key, generation) for the audit link, if no entry contains them."""
    audit_bytes: int
    size: int = field(init=False)
    """Bytes in a transaction, including its part of the audit link."""
    written: frozenset[bytes] = field(init=False)
    """The keys it writes or removes."""
    _sealed: tuple[interface.Put, ...] = ()
    _sealed_by: Keyring | None = None

    def __post_init__(self) -> None:
        self.written = frozenset([part.key for part in (*self.puts, *self.ready)])
        size = self.audit_bytes + sum(map(len, self.written))
        for put in self.puts:
            size += sealed_size(len(put.plaintext))
        for operation in self.ready:
            size += len(operation.value) if isinstance(operation, interface.Put) else 0
        for compare in (*self.compares, *self.guards):
            size += len(compare.key)
        self.size = size

    def touches(self, keys: set[bytes]) -> bool:
        """Return whether it writes, removes or compares one of these keys."""
        return not keys.isdisjoint(self.written) or any(
            compare.key in keys for compare in self.compares
        )

    def operations(self, keyring: Keyring, entropy: Entropy) -> tuple[interface.Operation, ...]:
        """Return the operations; retries reuse the ciphertext while the keyring is the same."""
        if self._sealed_by is not keyring:
            self._sealed = tuple(
                [
                    interface.Put(
                        put.key,
                        seal_record(
                            keyring,
                            kind=put.kind,
                            engine_key=put.key,
                            generation=put.generation,
                            plaintext=put.plaintext,
                            entropy=entropy,
                        ),
                    )
                    for put in self.puts
                ]
            )
            self._sealed_by = keyring
        return (*self._sealed, *self.ready)

    def sealed(self, place: int) -> bytes | None:
        """Return the last ciphertext of the put at an index, None if it was not sealed yet."""
        return self._sealed[place].value if self._sealed else None

    @property
    def fits_alone(self) -> bool:
        """Whether the write is within the limits of a transaction."""
        counts = (len(self.compares) + len(self.guards), len(self.puts) + len(self.ready))
        return (
            max(counts) + OWN_OPERATIONS < interface.MAX_OPERATIONS
            and self.size + AUDIT_BYTES <= interface.MAX_TRANSACTION_BYTES
        )

    def fail(self, error: errors.ClusterError) -> None:
        """Pass an error to the writer, if it still waits."""
        if not self.done.done():
            self.done.set_exception(error)

    def succeed(self, revision: int) -> None:
        """Pass the revision to the writer, if it still waits."""
        if not self.done.done():
            self.done.set_result(revision)

    def violated(
        self, met: dict[interface.Compare, interface.Entry | None]
    ) -> errors.ClusterError | None:
        """Return the conflict with the current entries, or None if all compares hold.

        A conflict's `revision` is the highest of these entries, 0 if there are only removals.
        """
        broken = [c for c in (*self.compares, *self.guards) if not interface.holds(c, met[c])]
        if not broken:
            return None
        if any(compare in self.guards for compare in broken):
            return errors.Conflict(
                "this manager no longer holds the duty; another manager continues it"
            )
        entries = [met[compare] for compare in broken]
        revision = max((entry.mod_revision for entry in entries if entry), default=0)
        if any(compare.key in self.creates for compare in broken):
            return errors.AlreadyExists("it exists already; choose another name", revision=revision)
        return errors.StaleVersion(revision=revision)


def take(queue: deque[Pending]) -> list[Pending]:
    """Remove the writes of the next batch from the queue, in order.

    Drops writes whose caller was cancelled or timed out. The batch ends before a write that touches
    a key written earlier in it: the batch itself would change the state that its compare expects,
    and a transaction allows one operation per key.
    """
    batch: list[Pending] = []
    written: set[bytes] = set()
    compares = operations = size = 0
    while queue and len(batch) < MAX_WRITES:
        write = queue[0]
        if write.done.done():
            queue.popleft()
            continue
        compares += len(write.compares) + len(write.guards)
        operations += len(write.puts) + len(write.ready)
        size += write.size
        full = (
            max(compares, operations) + OWN_OPERATIONS >= interface.MAX_OPERATIONS
            or size > LARGE_BYTES
        )
        if batch and (full or write.touches(written)):
            break
        batch.append(queue.popleft())
        written |= write.written
    return batch


def distinct(compares: Sequence[interface.Compare]) -> tuple[interface.Compare, ...]:
    """Return each compare once, in order."""
    return tuple(dict.fromkeys(compares))


class OwnWrites:
    """Plaintexts of this manager's writes in flight, so that `ingest` need not decrypt them.

    If the watch delivers exactly the ciphertext that was sealed here for the same key, its
    plaintext is known: comparing is as safe as opening and takes a tenth of the time. Any other
    ciphertext is opened as usual. An entry is kept only while its writer waits.
    """

    def __init__(self) -> None:
        self._sent: dict[bytes, tuple[Pending, int]] = {}

    def expect(self, write: Pending) -> None:
        """Add a write; for a key written twice, the later write counts."""
        for place, put in enumerate(write.puts):
            self._sent[put.key] = write, place

    def forget(self, write: Pending) -> None:
        """Remove a write, whatever its outcome."""
        for put in write.puts:
            sent = self._sent.get(put.key)
            if sent is not None and sent[0] is write:
                del self._sent[put.key]

    def plaintext(self, key: bytes, sealed: bytes) -> bytes | None:
        """Return the plaintext of a ciphertext sealed here, or None if it must be opened."""
        sent = self._sent.get(key)
        if sent is None:
            return None
        write, place = sent
        return write.puts[place].plaintext if write.sealed(place) == sealed else None


@dataclass(slots=True)
class _Parts:
    """Collects the compares and operations of a write."""

    keyring: Keyring
    history: History
    revision: int
    compares: list[interface.Compare] = field(default_factory=list)
    creates: set[bytes] = field(default_factory=set)
    puts: list[PlainPut] = field(default_factory=list)
    deletes: list[interface.Delete] = field(default_factory=list)

    def take_all(self, steps: Iterable[Step]) -> tuple[tuple[bytes, int], ...]:
        """Add steps; return (blinded key, generation) of the records they write."""
        puts, deletes = len(self.puts), len(self.deletes)
        for step in steps:
            self.take(step)
        written = [(put.key, put.generation) for put in self.puts[puts:]]
        written += [(delete.key, 0) for delete in self.deletes[deletes:]]
        return tuple(written)

    def take(self, step: Step) -> None:
        """Add one step."""
        match step:
            case Create(record):
                key = self.key(record.kind, record.id)
                self.compares.append(interface.Absent(key))
                self.creates.add(key)
                self.put(record, key, self.first_generation(record.kind, key))
            case Replace(stored, record):
                if (stored.record.kind, stored.record.id) != (record.kind, record.id):
                    raise errors.InvariantViolation(
                        "a record keeps its kind and id when it is replaced"
                    )
                self.put(record, self.require(stored), stored.generation + 1)
            case Remove(stored):
                self.deletes.append(interface.Delete(self.require(stored)))
            case Require(stored):
                self.require(stored)
            case RequireAbsent(kind, record_id):
                self.compares.append(interface.Absent(self.key(kind, record_id)))

    def key(self, kind: Kind, record_id: str) -> bytes:
        return self.keyring.engine_key(kind, record_id)

    def require(self, stored: Stored[Record]) -> bytes:
        key = self.key(stored.record.kind, stored.record.id)
        self.compares.append(interface.Unchanged(key, stored.mod_revision))
        if (step_id := next_step_id(stored.record)) is not None:
            # A step changes a rollout without a write of its record.
            self.compares.append(interface.Absent(self.key(Kind.ROLLOUT_STEP, step_id)))
        return key

    def put(self, record: Record, key: bytes, generation: int) -> None:
        plaintext = encode(record)
        check_writable(record.kind, plaintext, self.keyring.format)
        self.puts.append(PlainPut(record.kind, key, generation, plaintext))

    def first_generation(self, kind: Kind, key: bytes) -> int:
        floor = self.history.floor(key)
        if kind.reuses_ids:
            return max(self.revision, floor) + 1
        if floor:
            # Every manager would take it for a replay, and refuse all records of its kind. Most
            # likely the write was decided before the removal.
            raise errors.StaleVersion
        return 1


def prepare(
    write: Write, keyring: Keyring, history: History, revision: int, done: Future[int]
) -> Pending:
    """Return a write ready for the batcher.

    `revision`: of the view. `done` receives the result.
    """
    parts = _Parts(keyring, history, revision)
    audit, link_writes = _with_writes(write.audit, parts.take_all(write.steps))
    for share in write.shares:
        written = parts.take_all(share.steps)
        audit = (*audit, msgspec.structs.replace(share.audit, writes=written))
    keys = [put.key for put in parts.puts] + [delete.key for delete in parts.deletes]
    if len(set(keys)) != len(keys):
        raise errors.InvariantViolation("a write changes each record once")
    return Pending(
        done=done,
        compares=tuple(dict.fromkeys(parts.compares)),
        guards=write.guards,
        creates=frozenset(parts.creates),
        puts=tuple(parts.puts),
        ready=tuple(parts.deletes),
        audit=audit,
        writes=link_writes,
        audit_bytes=audit_size(audit, link_writes),
    )


def audit_size(audit: tuple[AuditEntry, ...], writes: tuple[tuple[bytes, int], ...]) -> int:
    """Return the maximum size of a write's share of an audit link, in bytes."""
    return int(len(msgspec.msgpack.encode((audit, writes))) * AUDIT_GROWTH)


def _with_writes(
    audit: tuple[AuditEntry, ...], written: tuple[tuple[bytes, int], ...]
) -> tuple[tuple[AuditEntry, ...], tuple[tuple[bytes, int], ...]]:
    """Attach the written keys to the first entry; without entries they go to the link itself."""
    if not audit:
        return (), written
    return (msgspec.structs.replace(audit[0], writes=written), *audit[1:]), ()
