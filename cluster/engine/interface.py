"""What a storage engine promises, whether it is SQLite or etcd.

Several managers write at the same time, and each needs to learn what the others wrote. An engine
makes that possible with three things, which etcd offers and the SQLite engine imitates:

- A *revision* is a counter for the whole store, which rises with each transaction. Each key
  remembers the revision at which it was last written.
- A *transaction* is a list of conditions (*compares*) and a list of writes (*operations*). All
  operations are applied if all compares hold, and otherwise none.
- A *watch* is the stream of all changes from some revision on. The engine keeps old revisions for a
  while, and then removes them (*compaction*).

For example, two managers read a key that was last written at revision 7, and both send a `Put` with
the compare `Unchanged(key, 7)`. One gets `Committed(8)`. The other gets `CompareFailed`, and has to
decide again.

Over a network there is a third result, `OutcomeUnknown`: no reply came, so the transaction may have
been applied, or may still be. Therefore each transaction has a random *request id*, which the
engine stores with it. The sender can repeat the transaction under that id, or cancel the id.

The limits below are checked before a request reaches an engine, so that all engines refuse alike;
etcd's own are a little higher. One conformance suite (tests/servers/engine/conformance.py) checks
every engine against these docstrings. Sources: ADR 0002, etcd's API guarantees.
"""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Protocol

import msgspec

from strongroom.cluster.protocol.errors import InvalidRequest, TransactionTooLarge

MAX_OPERATIONS = 128
"""The limit for the operations of a transaction, and for its compares. The request id takes one."""
MAX_TRANSACTION_BYTES = 1_400_000
"""The limit for all keys and values of one transaction together."""
MAX_VALUE_BYTES = 1_000_000
MAX_KEY_BYTES = 512
PAGE_SIZE = 1_000
REQUEST_ID_SIZE = 16
REQUEST_TTL_S = 3_600
"""For at least this long the engine remembers a request id, and so recognises a repetition."""


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A stored key and its value, with the revisions (>= 1) of its creation and its last write.

    A struct, because a manager makes hundreds of thousands at its start.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int


class Absent(msgspec.Struct, frozen=True, gc=False):
    """Holds when the key does not exist."""

    key: bytes


class Unchanged(msgspec.Struct, frozen=True, gc=False):
    """Holds when the key exists and was last modified at `mod_revision`."""

    key: bytes
    mod_revision: int


class StillElected(Unchanged, frozen=True):
    """A condition that holds while the duty `key` has the same holder as at `mod_revision`.

    Made only by `Leadership.guard`. Elections have a separate keyspace: `key` is not a key of the
    store.
    """


Compare = Absent | Unchanged | StillElected


def holds(compare: Compare, entry: Entry | None) -> bool:
    """Return whether a compare holds, given the current entry of its key (None: there is none)."""
    if isinstance(compare, Absent):
        return entry is None
    return entry is not None and entry.mod_revision == compare.mod_revision


class Put(msgspec.Struct, frozen=True, gc=False):
    """Writes a value."""

    key: bytes
    value: bytes


class Delete(msgspec.Struct, frozen=True, gc=False):
    """Removes a key; removing an absent key is not an error."""

    key: bytes


Operation = Put | Delete


@dataclass(frozen=True, slots=True)
class Committed:
    """The transaction is durable at `revision`."""

    revision: int


@dataclass(frozen=True, slots=True)
class CompareFailed:
    """Nothing was applied.

    `current[i]` is the entry that `compares[i]` found, or None if the key was absent; all are of
    one revision. `current` is empty if the request id was cancelled, or if the engine can no longer
    tell what the compares found.
    """

    current: tuple[Entry | None, ...]


@dataclass(frozen=True, slots=True)
class OutcomeUnknown:
    """The transaction may be applied, now or later. Send it again, or `cancel` it."""

    reason: str


@dataclass(frozen=True, slots=True)
class Cancelled:
    """The request id can no longer commit."""


Outcome = Committed | CompareFailed | OutcomeUnknown


@dataclass(frozen=True, slots=True)
class Page:
    """Entries in key order as of `revision`; ask with `after=entries[-1].key` while `more`.

    With `more` there is at least one entry, but the next page may be empty: whether anything is
    left is only known at the end of a long list.
    """

    entries: tuple[Entry, ...]
    revision: int
    more: bool


@dataclass(frozen=True, slots=True)
class Change:
    """A change of one key; for a removal `entry.value` is empty and `deleted` is true."""

    entry: Entry
    deleted: bool


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """All changes of one revision; batches arrive in revision order, each revision once."""

    revision: int
    changes: tuple[Change, ...]


@dataclass(frozen=True, slots=True)
class EngineMember:
    """A member of the engine's consensus group."""

    member_id: int
    name: str
    peer_address: str
    """The host:port at which other members reach this member; empty for SQLite."""
    is_learner: bool
    """Whether the member only receives the data, and does not vote yet."""


@dataclass(frozen=True, slots=True)
class EngineStatus:
    """An engine's state, as the local member knows it."""

    kind: str
    """"sqlite" or "etcd"."""
    version: str
    members: tuple[EngineMember, ...]
    leader: str
    """Name of the leading member, empty while there is none."""
    revision: int
    size_bytes: int
    quota_bytes: int
    alarms: tuple[str, ...]
    cluster_id: str = ""
    """Id of the etcd cluster, in hex; empty for SQLite and while unknown."""


class Leadership(Protocol):
    """A *duty* that this process has won: work that only one manager may do at a time.

    A process that was paused may not know yet that another has replaced it. So every write of the
    holder has `guard` among its compares, and the engine refuses the writes of a former holder.
    """

    @property
    def guard(self) -> Compare:
        """The compare that fails once the duty is lost."""
        ...

    async def lost(self) -> None:
        """Wait until the duty is or may be lost."""
        ...

    async def resign(self) -> None:
        """Give up the duty at once."""
        ...


class Engine(Protocol):
    """A key-value store with revisions, transactions and a watch. Keys and values are bytes.

    A *linearizable* read includes every write that was acknowledged before it, and needs a majority
    of the members. Any other read is served by the local member, which may lag.

    Reads may raise NoQuorum or Unavailable; `transact` returns such failures as an outcome.
    Definite refusals raise TransactionTooLarge or StorageFull.
    """

    async def transact(
        self, request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
    ) -> Outcome:
        """Apply all operations at one revision if every compare holds.

        `request_id`: 16 bytes, new for each logical transaction. Sending the same id again is
        always safe: nothing is applied twice, and if it was applied, the result is Committed with
        the first revision. A cancelled id returns CompareFailed(()). One operation per key. The
        engine retries transient failures for a few seconds, then returns OutcomeUnknown.
        """
        ...

    async def cancel(self, request_id: bytes) -> Committed | Cancelled | OutcomeUnknown:
        """Make sure that a request id can no longer commit, or learn that it has committed."""
        ...

    async def read(self, key: bytes, *, linearizable: bool = True) -> Entry | None:
        """Return the entry of a key, or None."""
        ...

    async def list_page(
        self,
        prefix: bytes,
        *,
        after: bytes | None = None,
        at_revision: int | None = None,
        limit: int = PAGE_SIZE,
        linearizable: bool = True,
    ) -> Page:
        """Return up to `limit` entries under `prefix`, in key order, after key `after`.

        Pass the first page's revision as `at_revision` to see one consistent state. Raises
        Compacted.
        """
        ...

    def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[WatchBatch]:
        """Yield every change under `prefix` from `from_revision` (>= 1) on, in order, each once.

        Reconnects automatically. Raises Compacted if that history was removed: list again.
        """
        ...

    async def barrier(self) -> int:
        """Return a revision that includes every write that any member has acknowledged so far."""
        ...

    async def campaign(
        self, name: str, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> Leadership:
        """Wait until this process holds the duty `name`, and return it.

        Renews it until it is resigned or lost. `holder` is what `holders` shows to others.
        `take_over` replaces a current holder in one step, without telling it: use it only for a
        duty that nobody but this process and its predecessors wants.
        """
        ...

    async def holders(self) -> dict[str, str]:
        """Return the current holder of each duty, by name."""
        ...

    async def compact(self, revision: int) -> None:
        """Remove history below `revision`."""
        ...

    async def recover_space(self) -> None:
        """Free space after the quota was reached and accept writes again."""
        ...

    async def status(self) -> EngineStatus:
        """Return the state that the local member knows; never waits for a majority."""
        ...

    async def close(self) -> None:
        """Release all resources; outstanding calls fail."""
        ...


def check_request_id(request_id: bytes) -> None:
    """Raise InvalidRequest unless the id has 16 bytes."""
    if len(request_id) != REQUEST_ID_SIZE:
        raise InvalidRequest(f"a request id takes {REQUEST_ID_SIZE} bytes")


def check_key(key: bytes) -> None:
    """Raise InvalidRequest unless every engine accepts the length of a key."""
    if not 1 <= len(key) <= MAX_KEY_BYTES:
        raise InvalidRequest(f"a key takes 1 to {MAX_KEY_BYTES} bytes")


def check_transaction(
    request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
) -> None:
    """Raise TransactionTooLarge or InvalidRequest for a transaction that no engine accepts."""
    check_request_id(request_id)
    # the engine adds one compare and one operation for the request id
    if max(len(compares), len(operations)) + 1 > MAX_OPERATIONS:
        raise TransactionTooLarge(f"a transaction takes at most {MAX_OPERATIONS - 1} operations")
    for key in (*(compare.key for compare in compares), *(write.key for write in operations)):
        check_key(key)
    if len({operation.key for operation in operations}) != len(operations):
        raise InvalidRequest("a transaction takes one operation a key; merge them before sending")
    values = [operation.value for operation in operations if isinstance(operation, Put)]
    if max(map(len, values), default=0) > MAX_VALUE_BYTES:
        raise TransactionTooLarge(f"a value takes at most {MAX_VALUE_BYTES} bytes")
    total = sum(map(len, values)) + sum(len(part.key) for part in (*compares, *operations))
    if total > MAX_TRANSACTION_BYTES:
        raise TransactionTooLarge(f"a transaction takes at most {MAX_TRANSACTION_BYTES} bytes")


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the smallest key after all keys under `prefix`; None if there is none."""
    # The byte 0xff has no successor, so the last byte before such a run is increased.
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


class EngineMembership(Protocol):
    """The members of a replicated engine. Every method raises Unavailable."""

    async def members(self) -> tuple[EngineMember, ...]:
        """Return the members known to this one."""
        ...

    async def add_learner(self, peer_address: str) -> tuple[EngineMember, ...]:
        """Add a learner at host:port, unless it is a member already; return all members."""
        ...

    async def promote(self, member_id: int) -> tuple[EngineMember, ...]:
        """Make a learner a voter once it has caught up; return all members."""
        ...

    async def move(self, old: str, new: str) -> None:
        """Record that the member at `old` (host:port) is now at `new`; may be repeated."""
        ...

    async def remove_member(self, member_id: int) -> tuple[EngineMember, ...]:
        """Remove a member; return the others."""
        ...


class ReplicatedEngine(Engine, Protocol):
    """An engine that further managers can join."""

    @property
    def membership(self) -> EngineMembership:
        """The interface that lists, adds and removes the engine's members."""
        ...


async def list_entries(
    engine: Engine, prefix: bytes, at_revision: int | None = None
) -> AsyncIterator[Entry]:
    """Yield all entries under `prefix` in key order, reading one page at a time.

    Without `at_revision`, the pages may show different revisions. Raises Compacted.
    """
    after = None
    while True:
        page = await engine.list_page(prefix, after=after, at_revision=at_revision)
        for entry in page.entries:
            yield entry
        if not page.more:
            return
        after = page.entries[-1].key
