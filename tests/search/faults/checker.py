"""Checks that a key's history is linearizable, and that watches see each change once, in order.

The search is that of Wing and Gong, with Lowe's memoisation. It walks the calls and returns in time
order and tries each call that could take effect next. It remembers each pair of applied operations
and state, so that no situation is searched twice. A call with an unknown outcome may take effect at
any time after its start, or never.

Linearizability is local (Herlihy and Wing), so each key is checked separately. No I/O.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from tests.search.faults.history import FOREVER, Operation, until
from tests.search.faults.models import IMPOSSIBLE, State, step

SEARCH_LIMIT = 3_000_000
"""The maximum number of search steps; beyond it a history is undecided, never accepted."""


class Undecided(Exception):  # noqa: N818  # a result, not an error of the program
    """The search took too long."""


@dataclass(slots=True, eq=False)
class _Node:
    """A call or a return in the list of operations that are not yet linearized."""

    operation: Operation
    bit: int
    returns: "_Node | None" = None
    """The node of this call's return, or None if this node is itself a return."""
    before: "_Node | None" = None
    after: "_Node | None" = None

    def lift(self) -> None:
        """Take a call and its return out of the list."""
        for node in (self, self.returns):
            if node is not None:
                if node.before is not None:
                    node.before.after = node.after
                if node.after is not None:
                    node.after.before = node.before

    def unlift(self) -> None:
        """Put a call and its return back into the list, undoing `lift`."""
        for node in (self.returns, self):
            if node is not None:
                if node.before is not None:
                    node.before.after = node
                if node.after is not None:
                    node.after.before = node


def linearizable(operations: Sequence[Operation], initial: State = None) -> bool:
    """Return whether some sequential order of the operations explains every response.

    Raises Undecided.
    """
    useful = [
        operation
        for operation in operations
        if operation.outcome != "unknown" or operation.action not in _READS
    ]
    head = _build_list(useful)
    claimed = _claimed_numbers(useful)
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
    """Return the calls that could take effect next: those that began before the first return.

    If a call changes nothing and matches the state, only that call is returned, because applying it
    now rules out no solution. Otherwise the call that returned first is tried first: a call that
    was open for minutes usually took effect at its end.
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


def _claimed_numbers(operations: Sequence[Operation]) -> frozenset[int]:
    """Return the version or spec numbers that acknowledged writes received.

    The result is empty unless the key was created exactly once, because numbers could then repeat.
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
    """Return the head of a list of all calls and returns in time order; calls win ties."""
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


def smallest_failing(operations: Sequence[Operation], initial: State = None) -> list[Operation]:
    """Return the shortest failing prefix of a history, without the irrelevant reads."""
    ends = sorted({operation.end for operation in operations if operation.end != FOREVER})
    low, high = 0, len(ends) - 1
    while low < high:
        middle = (low + high) // 2
        if linearizable(list(until(operations, ends[middle])), initial):
            low = middle + 1
        else:
            high = middle
    left = list(until(operations, ends[low]))
    for read in [operation for operation in left if operation.action in _READS]:
        fewer = [operation for operation in left if operation is not read]
        if not linearizable(fewer, initial):
            left = fewer
    return left


def lost_writes(operations: Iterable[Operation]) -> list[Operation]:
    """Return the acknowledged writes whose number is higher than the last read found afterwards.

    The linearizability check fails for these too, but this function names the lost writes.
    """
    ordered = sorted(operations, key=lambda operation: operation.end)
    if any(operation.action == "remove" for operation in ordered):
        return []
    # What is issued after a rollback has a lower number.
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
"""A key in hex, and the digest of its new value; empty for a removal."""


@dataclass(slots=True)
class Watched:
    """The changes that one uninterrupted watch received, by revision, in order of arrival."""

    name: str
    batches: list[tuple[int, tuple[Change, ...]]] = field(default_factory=list)
    from_start: bool = False
    """Whether the watch began at the store's first revision."""


def watch_faults(watches: Sequence[Watched]) -> list[str]:
    """Return a message for each revision that is reordered, repeated, missing or inconsistent."""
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
        faults += _gaps(watch, everything)
    return faults


def unbroken(watches: Sequence[Watched]) -> int:
    """Return the revision up to which the watches together received every change."""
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


def _gaps(watch: Watched, everything: Mapping[int, object]) -> list[str]:
    if not watch.batches:
        return []
    had = {revision for revision, _ in watch.batches}
    first, last = min(had), max(had)
    return [
        f"{watch.name}: revision {revision} is missing between {first} and {last}"
        for revision in sorted(everything)
        if first <= revision <= last and revision not in had
    ]
