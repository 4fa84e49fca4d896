"""Turns writes into the parts of an engine transaction, and chooses which writes can share one.

A `Write` speaks of records, but the engine knows only keys, bytes and revisions. And a transaction
is expensive, because a majority of the managers must write it to disk, so writes that wait at the
same time are sent together, as a *batch*. This module has the pure part of that work, apart from
the futures that receive the results; `batcher` does the sending.

1. `prepare` makes a `Pending` of a write. The condition of each step becomes a compare on the
   record's engine key, and each record is encoded.
2. `take_batch` chooses the next writes of the queue that fit into one transaction.
3. `Pending.seal_operations` encrypts their records.
4. If the engine refuses the transaction, `Pending.find_conflict` tells which writes are to blame.

Each record is sealed with a *generation*, a number that rises with every write, so that `history`
can recognise an old ciphertext that somebody has put back. A record gets the generation after that
of the state that it replaces. A new record begins above every generation that this manager has seen
for its id.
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
"""The most writes in one batch."""
LARGE_BYTES: Final = 256 * 1024
"""The size limit of a batch; a larger write is sent alone."""
OWN_OPERATIONS: Final = 3
"""How many operations, and how many compares, each transaction reserves for itself.

They store the request id, append the audit record, and register a new audit chain.
"""
AUDIT_BYTES: Final = 16 * 1024
"""The bytes reserved for `OWN_OPERATIONS`: their keys, the chain's registration, and padding."""
AUDIT_GROWTH = 1.2
"""Factor by which padding may enlarge an entry's share of the audit record."""


class PlainPut(msgspec.Struct, frozen=True, gc=False):
    """An encoded record that is still to be sealed. Its `repr` leaves the content out."""

    kind: str
    key: bytes
    generation: int
    plaintext: bytes

    def __repr__(self) -> str:
        return f"PlainPut(kind={self.kind!r}, generation={self.generation})"


@dataclass(slots=True, eq=False)
class Pending:
    """A write that `prepare` has translated for the engine, and that waits to be sent."""

    done: Future[int]
    """The future that receives the revision of the commit, or an error."""
    compares: tuple[interface.Compare, ...]
    """The conditions of the write's steps, which the engine checks."""
    guards: tuple[interface.Compare, ...]
    """Conditions that fail if this manager has lost a duty that the write requires."""
    creates: frozenset[bytes]
    """Keys that must be absent because the write creates them."""
    puts: tuple[PlainPut, ...]
    ready: tuple[interface.Operation, ...]
    """Operations that need no sealing: removals, and a keyring that is encrypted already."""
    audit: tuple[AuditEntry, ...]
    writes: tuple[tuple[bytes, int], ...]
    """Engine key and generation of each record that it writes, for the audit log. Empty if an entry
    in `audit` lists them."""
    audit_bytes: int
    """The most bytes that `audit` and `writes` add to the audit record."""
    size: int = field(init=False)
    """The bytes that the write adds to a transaction, including its part of the audit record."""
    written: frozenset[bytes] = field(init=False)
    """The engine keys that the write sets or removes."""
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
        """Return whether the write sets, removes or compares one of these keys."""
        return not keys.isdisjoint(self.written) or any(
            compare.key in keys for compare in self.compares
        )

    def seal_operations(
        self, keyring: Keyring, entropy: Entropy
    ) -> tuple[interface.Operation, ...]:
        """Encrypt the write's records with `keyring`, and return all its operations.

        This happens only when the write is sent, because the keyring may be replaced while it
        waits. A write that is sent again reuses its ciphertexts, unless the keyring has changed.
        """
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

    def get_ciphertext(self, place: int) -> bytes | None:
        """Return the latest ciphertext of `puts[place]`; None if it was not sealed yet."""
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

    def find_conflict(
        self, found: dict[interface.Compare, interface.Entry | None]
    ) -> errors.ClusterError | None:
        """Return the error for the writer if one of its own compares failed; otherwise None.

        `found` has the entry that each compare of the refused transaction found. The error's
        `revision` is that of the newest conflicting entry, or 0 if all of them were removed.
        """
        broken = [
            compare
            for compare in (*self.compares, *self.guards)
            if not interface.holds(compare, found[compare])
        ]
        if not broken:
            return None
        if any(compare in self.guards for compare in broken):
            return errors.Conflict(
                "this manager no longer holds the duty; another manager continues it"
            )
        entries = [found[compare] for compare in broken]
        revision = max((entry.mod_revision for entry in entries if entry), default=0)
        if any(compare.key in self.creates for compare in broken):
            return errors.AlreadyExists("it exists already; choose another name", revision=revision)
        return errors.StaleVersion(revision=revision)


def take_batch(queue: deque[Pending]) -> list[Pending]:
    """Remove the writes of the next batch from the queue, and return them in order.

    Drops writes whose caller no longer waits. The batch ends before a write that touches a key that
    an earlier write of the batch changes. The engine checks all compares before it applies
    anything, so it would miss that conflict; and a transaction allows only one operation per key.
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
        # The first write is always taken, so that a large one is sent alone.
        if batch and (full or write.touches(written)):
            break
        batch.append(queue.popleft())
        written |= write.written
    return batch


def drop_duplicates(compares: Sequence[interface.Compare]) -> tuple[interface.Compare, ...]:
    """Return each compare once, in order."""
    return tuple(dict.fromkeys(compares))


class OwnWrites:
    """The plaintexts of this manager's writes in flight, so that `ingest` need not decrypt them.

    Every write comes back through the engine's watch. If that delivers exactly the ciphertext that
    was sealed here for the same key, its plaintext is known: comparing is as safe as decrypting,
    and takes a tenth of the time. Any other ciphertext is decrypted as usual. An entry exists only
    while its writer waits.
    """

    def __init__(self) -> None:
        self._sent: dict[bytes, tuple[Pending, int]] = {}
        """For each engine key, the write and the index in its `puts`."""

    def expect(self, write: Pending) -> None:
        """Remember a write that is about to be sent. If two set the same key, the later counts."""
        for place, put in enumerate(write.puts):
            self._sent[put.key] = write, place

    def forget(self, write: Pending) -> None:
        """Remove a write, whatever its outcome."""
        for put in write.puts:
            sent = self._sent.get(put.key)
            if sent is not None and sent[0] is write:
                del self._sent[put.key]

    def get_plaintext(self, key: bytes, sealed: bytes) -> bytes | None:
        """Return the plaintext of a ciphertext sealed here, or None if it must be opened."""
        sent = self._sent.get(key)
        if sent is None:
            return None
        write, place = sent
        return write.puts[place].plaintext if write.get_ciphertext(place) == sealed else None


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

    def add_steps(self, steps: Iterable[Step]) -> tuple[tuple[bytes, int], ...]:
        """Add steps, and return engine key and generation of each record that they write.

        A removal has the generation 0.
        """
        puts, deletes = len(self.puts), len(self.deletes)
        for step in steps:
            self.add_step(step)
        written = [(put.key, put.generation) for put in self.puts[puts:]]
        written += [(delete.key, 0) for delete in self.deletes[deletes:]]
        return tuple(written)

    def add_step(self, step: Step) -> None:
        """Add one step."""
        match step:
            case Create(record):
                key = self.engine_key_of(record.kind, record.id)
                self.compares.append(interface.Absent(key))
                self.creates.add(key)
                self.put(record, key, self.choose_first_generation(record.kind, key))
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
                self.compares.append(interface.Absent(self.engine_key_of(kind, record_id)))

    def engine_key_of(self, kind: Kind, record_id: str) -> bytes:
        return self.keyring.engine_key(kind, record_id)

    def require(self, stored: Stored[Record]) -> bytes:
        """Add the condition that a record is unchanged, and return its engine key."""
        key = self.engine_key_of(stored.record.kind, stored.record.id)
        self.compares.append(interface.Unchanged(key, stored.mod_revision))
        if (step_id := next_step_id(stored.record)) is not None:
            # A large rollout also changes by a separate record for each of its steps, which leaves
            # its own revision as it is (`rollout_journal`).
            self.compares.append(interface.Absent(self.engine_key_of(Kind.ROLLOUT_STEP, step_id)))
        return key

    def put(self, record: Record, key: bytes, generation: int) -> None:
        """Encode a record, if the store's format allows its fields, and add it to `puts`."""
        plaintext = encode(record)
        check_writable(record.kind, plaintext, self.keyring.format)
        self.puts.append(PlainPut(record.kind, key, generation, plaintext))

    def choose_first_generation(self, kind: Kind, key: bytes) -> int:
        """Return the generation of a new record. Raises StaleVersion if its id is used up."""
        floor = self.history.floor(key)
        if kind.reuses_ids:
            # The id may have belonged to a removed record. `history` explains the revision.
            return max(self.revision, floor) + 1
        if floor:
            # The id belongs to a removed record. Every manager would take the new one for a replay,
            # and mark it as damaged. Most likely the write was decided before the removal.
            raise errors.StaleVersion
        return 1


def prepare(
    write: Write, keyring: Keyring, history: History, revision: int, done: Future[int]
) -> Pending:
    """Translate a write into compares and encoded records, for the batcher.

    `revision` is the view's. The future `done` will receive the result.
    """
    parts = _Parts(keyring, history, revision)
    audit, unattached_writes = _attach_writes(write.audit, parts.add_steps(write.steps))
    for share in write.shares:
        written = parts.add_steps(share.steps)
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
        writes=unattached_writes,
        audit_bytes=audit_size(audit, unattached_writes),
    )


def audit_size(audit: tuple[AuditEntry, ...], writes: tuple[tuple[bytes, int], ...]) -> int:
    """Return the maximum size of a write's share of an audit record, in bytes."""
    return int(len(msgspec.msgpack.encode((audit, writes))) * AUDIT_GROWTH)


def _attach_writes(
    audit: tuple[AuditEntry, ...], written: tuple[tuple[bytes, int], ...]
) -> tuple[tuple[AuditEntry, ...], tuple[tuple[bytes, int], ...]]:
    """Return the audit entries with `written` in the first, and the writes that no entry lists."""
    if not audit:
        return (), written
    return (msgspec.structs.replace(audit[0], writes=written), *audit[1:]), ()
