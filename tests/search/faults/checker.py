"""Checks that client operations are linearizable, and that etcd watches miss no change.

A watch must receive each change exactly once, and in order.

A history is linearizable if running its operations one at a time could give the same responses.
Each operation must take effect between its start and its end. If its outcome is unknown, it may
also take effect later, or never.

The check searches for such an order with the algorithm of Wing and Gong. Lowe's memoisation avoids
exploring a situation twice.

Each secret, service and node is checked separately. Herlihy and Wing proved that this is
sufficient. This module does no I/O.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from tests.search.faults.history import FOREVER, Operation, truncate_history
from tests.search.faults.models import IMPOSSIBLE, State, step

SEARCH_LIMIT = 3_000_000
"""The number of steps after which the linearizability check gives up and raises `Undecided`."""


class Undecided(Exception):  # noqa: N818  # a result, not an error of the program
    """Raised when the linearizability check exceeds `SEARCH_LIMIT` steps without a result."""


@dataclass(slots=True, eq=False)
class _Node:
    """An operation's start or end event, in the list of operations not yet linearized."""

    operation: Operation
    bit: int
    returns: _Node | None = None
    """In a start event, the end event of the same operation. In an end event, None."""
    before: _Node | None = None
    after: _Node | None = None

    def lift(self) -> None:
        """Remove this operation's start and end events from the doubly linked list."""
        for node in (self, self.returns):
            if node is not None:
                if node.before is not None:
                    node.before.after = node.after
                if node.after is not None:
                    node.after.before = node.before

    def unlift(self) -> None:
        """Put this operation's start and end events back into the list, undoing `lift`."""
        for node in (self.returns, self):
            if node is not None:
                if node.before is not None:
                    node.before.after = node
                if node.after is not None:
                    node.after.before = node


def is_linearizable(operations: Sequence[Operation], initial: State = None) -> bool:
    """Return whether some sequential order of the operations explains every response.

    Raises Undecided if the search exceeds `SEARCH_LIMIT` steps.
    """
    useful = [
        operation
        for operation in operations
        if operation.outcome != "unknown" or operation.action not in _READS
    ]
    head = _build_list(useful)
    claimed = _collect_claimed_numbers(useful)
    known = sum(
        1 << index for index, operation in enumerate(useful) if operation.outcome != "unknown"
    )
    state: State = initial
    taken = 0
    seen: set[tuple[int, State]] = set()
    trail: list[tuple[Iterator[_Node], _Node, State]] = []
    turns = _list_candidates(head, state)
    steps = 0
    while taken & known != known:
        node = next(turns, None)
        if node is None:
            if not trail:
                return False
            turns, node, state = trail.pop()
            taken &= ~node.bit
            node.unlift()
            continue
        steps += 1
        if steps > SEARCH_LIMIT:
            raise Undecided
        operation = node.operation
        takes_number = operation.outcome == "unknown" and operation.action != "restore"
        if takes_number and state is not None and max(state[0] + 1, operation.least) in claimed:
            continue  # an acknowledged write already has the number that this would get
        after = step(state, operation)
        if after != IMPOSSIBLE and (taken | node.bit, after) not in seen:
            seen.add((taken | node.bit, after))
            trail.append((turns, node, state))
            state, taken = after, taken | node.bit
            node.lift()
            turns = _list_candidates(head, state)
    return True


def _list_candidates(head: _Node, state: State) -> Iterator[_Node]:
    """Return the operations that could take effect next, with the most promising first.

    `head` begins the list of remaining operations. Those that ended earliest are tried first,
    because a slow operation usually takes effect near its end.

    `state` is the object's current state. If a candidate only reads and saw exactly this state,
    trying it first is always safe. It is then returned alone.
    """
    calls = []
    node = head.after
    while node is not None and node.returns is not None:
        if _changes_nothing(node.operation) and step(state, node.operation) == state:
            return iter((node,))
        calls.append(node)
        node = node.after
    return iter(sorted(calls, key=lambda call: call.operation.end))


def _changes_nothing(operation: Operation) -> bool:
    return operation.action in _READS or operation.outcome == "fail"


_READS = frozenset({"read", "issue"})
_WRITES = frozenset({"rotate", "update", "rollback"})
_BEGINNINGS = frozenset({"create", "inherit", "remove", "assign"})


def _collect_claimed_numbers(operations: Sequence[Operation]) -> frozenset[int]:
    """Return the version numbers that the successful writes in `operations` received.

    All operations concern one object. The result is empty unless that object was created once and
    never removed, because a recreated object reuses numbers.
    """
    creations = [operation for operation in operations if operation.action in _BEGINNINGS]
    if len(creations) != 1:
        return frozenset()
    return frozenset(
        operation.result
        for operation in operations
        if operation.action in _WRITES and operation.result
    )


def _build_list(operations: Sequence[Operation]) -> _Node:
    """Build a linked list of the operations' start and end events, and return its head.

    The events are sorted by time. At equal times, start events come first.
    """
    moments: list[tuple[float, int, int, _Node]] = []
    for index, operation in enumerate(operations):
        returned = _Node(operation, 1 << index)
        called = _Node(operation, 1 << index, returns=returned)
        end = FOREVER if operation.outcome == "unknown" else operation.end
        moments += [(operation.start, 0, index, called), (end, 1, index, returned)]
    head = last = _Node(operations[0] if operations else Operation(0, "", "", "read"), 0)
    for *_, node in sorted(moments, key=lambda moment: moment[:3]):
        last.after, node.before = node, last
        last = node
    return head


def shrink_history(operations: Sequence[Operation], initial: State = None) -> list[Operation]:
    """Shrink a history that is not linearizable, so that a person can see the violation.

    Return the shortest prefix that still fails, without any irrelevant reads. `initial` is the
    object's state before the first operation.
    """
    ends = sorted({operation.end for operation in operations if operation.end != FOREVER})
    low, high = 0, len(ends) - 1
    while low < high:
        middle = (low + high) // 2
        if is_linearizable(list(truncate_history(operations, ends[middle])), initial):
            low = middle + 1
        else:
            high = middle
    left = list(truncate_history(operations, ends[low]))
    for read in [operation for operation in left if operation.action in _READS]:
        fewer = [operation for operation in left if operation is not read]
        if not is_linearizable(fewer, initial):
            left = fewer
    return left


def find_lost_writes(operations: Iterable[Operation]) -> list[Operation]:
    """Return the acknowledged writes to one object that are missing from its final read.

    A write is lost if it ended before that read began, but the read found an older version. The
    linearizability check would fail too, but would not name the write. The result is empty if any
    operation tried to remove the object.
    """
    ordered = sorted(operations, key=lambda operation: operation.end)
    if any(operation.action == "remove" for operation in ordered):
        return []
    # "issue" operations are left out, because they return a lower number after a rollback.
    reads = [
        operation
        for operation in ordered
        if operation.action == "read" and operation.outcome == "ok"
    ]
    writes = [
        operation
        for operation in ordered
        if operation.action in {"rotate", "update"} and operation.outcome == "ok"
    ]
    last = max(reads, key=lambda read: read.start, default=None)
    if last is None:
        return []
    return [
        write
        for write in writes
        if write.end < last.start and (last.result or 0) < (write.result or 0)
    ]


# --- watches ---

Change = tuple[str, str]
"""A change in the storage engine, as (key in hex, digest of the new value).

The digest is empty if the key was deleted.
"""


@dataclass(slots=True)
class WatchLog:
    """The changes that one uninterrupted etcd watch received.

    They are grouped by revision, and listed in order of arrival.
    """

    name: str
    batches: list[tuple[int, tuple[Change, ...]]] = field(default_factory=list)
    from_start: bool = False
    """Whether the watch began at the store's first revision."""


def check_watches(watches: Sequence[WatchLog]) -> list[str]:
    """Return a message for each revision that an etcd watch missed, repeated or reordered.

    A revision is also reported if two watches received different changes for it.
    """
    faults: list[str] = []
    everything: dict[int, tuple[str, frozenset[Change]]] = {}
    for watch in watches:
        last = 0
        for revision, changes in watch.batches:
            if revision <= last:
                faults.append(f"{watch.name}: revision {revision} came after {last}")
            last = max(last, revision)
            reported = frozenset(changes)
            other = everything.setdefault(revision, (watch.name, reported))
            if other[1] != reported:
                faults.append(f"{watch.name} and {other[0]} tell revision {revision} differently")
    for watch in watches:
        faults += _find_gaps(watch, everything)
    return faults


def find_last_contiguous_revision(watches: Sequence[WatchLog]) -> int:
    """Return the revision up to which `watches` recorded etcd's history without a gap."""
    spans = [
        (0 if watch.from_start else watch.batches[0][0], watch.batches[-1][0])
        for watch in watches
        if watch.batches
    ]
    reached = 0
    for first, last in sorted(spans):
        if first > reached + 1:
            break
        reached = max(reached, last)
    return reached


def _find_gaps(watch: WatchLog, everything: Mapping[int, object]) -> list[str]:
    if not watch.batches:
        return []
    had = {revision for revision, _ in watch.batches}
    first, last = min(had), max(had)
    return [
        f"{watch.name}: revision {revision} is missing between {first} and {last}"
        for revision in sorted(everything)
        if first <= revision <= last and revision not in had
    ]
