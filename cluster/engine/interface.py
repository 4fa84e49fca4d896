"""The interface of all storage engines, and the limits that are checked before a request reaches
one, so that all engines refuse alike.

An engine is a revisioned key-value store with compare-and-set transactions and an ordered watch:
etcd offers these, and the SQLite engine implements them. Engines see only blinded keys and
ciphertext. One conformance suite (tests/servers/engine/conformance.py) checks every engine against
these docstrings. etcd's own limits are a little higher. Sources: ADR 0002, etcd's API guarantees.
"""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Protocol

import msgspec

from strongroom.cluster.protocol.errors import InvalidRequest, TransactionTooLarge

MAX_OPERATIONS = 128
"""Operations (the request-id record included) and compares in one transaction."""
MAX_TRANSACTION_BYTES = 1_400_000
"""Keys and values of one transaction together."""
MAX_VALUE_BYTES = 1_000_000
MAX_KEY_BYTES = 512
PAGE_SIZE = 1_000
REQUEST_ID_SIZE = 16
REQUEST_TTL_S = 3_600
"""How long a request id is remembered at least."""


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A stored key: `create_revision` and `mod_revision` are engine revisions, >= 1.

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
    """Holds while the campaign named by `key` has the winner that it had at `mod_revision`.

    Made only by `Leadership.guard`. Campaigns have a separate keyspace: `key` is not a key of the
    store.
    """


Compare = Absent | Unchanged | StillElected


def holds(compare: Compare, entry: Entry | None) -> bool:
    """Return whether a compare holds for the current entry."""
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
    """Nothing was applied; `current[i]`: the entry that `compares[i]` found (None: absent), all at
    one revision."""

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
    """host:port; empty for SQLite."""
    is_learner: bool


@dataclass(frozen=True, slots=True)
class EngineStatus:
    """An engine's state, from its local view."""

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
    """A duty that this process holds.

    Every write of the holder has `guard` among its compares, so a holder that was replaced cannot
    write.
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
    """A revisioned, transactional, watchable key-value store.

    Keys and values are bytes. Reads may raise NoQuorum or Unavailable; `transact` returns such
    failures as an outcome. Definite refusals raise TransactionTooLarge or StorageFull.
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
        """Decide the outcome of a request id: either it was applied, or it never will be."""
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
        """Return a revision that includes every write acknowledged by any member before the
        call."""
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
        """Return the engine's local view; never waits for a quorum."""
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
    for key in (*(c.key for c in compares), *(o.key for o in operations)):
        check_key(key)
    if len({operation.key for operation in operations}) != len(operations):
        raise InvalidRequest("a transaction takes one operation a key; merge them before sending")
    values = [operation.value for operation in operations if isinstance(operation, Put)]
    if max(map(len, values), default=0) > MAX_VALUE_BYTES:
        raise TransactionTooLarge(f"a value takes at most {MAX_VALUE_BYTES} bytes")
    total = sum(map(len, values)) + sum(len(c.key) for c in (*compares, *operations))
    if total > MAX_TRANSACTION_BYTES:
        raise TransactionTooLarge(f"a transaction takes at most {MAX_TRANSACTION_BYTES} bytes")


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the smallest key after all keys under `prefix`; None if there is none."""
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
        """Its members."""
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
