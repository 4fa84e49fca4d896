"""Placement constraints and preferences: which nodes a service may use, and in which order. Pure.

`node.labels.KEY==VALUE`, `node.name!=VALUE` and `node.id==VALUE` exclude nodes.

`spread=node.labels.KEY` spreads tasks evenly over a label's values. It orders the nodes for new
tasks and the tasks to remove. It never moves a task that may stay, and never excludes a node that
fits. Nodes without the label are a group of their own. Several preferences nest: evenly over the
first label, then within each value over the second. Source: placement preferences of `docker
service create`.
"""

import heapq
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.store.records.members import Availability, NodeRecord

MAX_CONSTRAINTS: Final = 32
MAX_LENGTH: Final = 256

_CONSTRAINT = re.compile(
    r"\s*node\.(?:(?P<field>id|name)|labels\.(?P<label>[a-zA-Z0-9._/-]{1,64}))"
    r"\s*(?P<operator>==|!=)\s*(?P<value>[a-zA-Z0-9._/@:+-]*)\s*"
)
MAX_PREFERENCES: Final = 8

Rank = Callable[[NodeRecord], Any]
"""Returns a node's sort key: the lowest is the best."""

_PREFERENCE = re.compile(r"spread=node\.labels\.(?P<label>[a-zA-Z0-9._/-]{1,64})")


@dataclass(frozen=True, slots=True)
class Constraint:
    """One condition on a node."""

    field: str
    """The attribute of the node to compare: "id", "name" or "labels"."""
    key: str
    """The label's key; empty for the other fields."""
    equal: bool
    value: str

    def holds(self, node: NodeRecord) -> bool:
        """Return whether the node satisfies it; a missing label is unequal to every value."""
        match self.field:
            case "id":
                actual = node.id
            case "name":
                actual = node.name
            case _:
                labelled = node.labels.get(self.key)
                return (labelled == self.value) is self.equal
        return (actual == self.value) is self.equal

    def __str__(self) -> str:
        key = f".{self.key}" if self.key else ""
        return f"node.{self.field}{key}{'==' if self.equal else '!='}{self.value}"


def parse_constraint(text: str) -> Constraint:
    """Return the constraint in `text`. Raises InvalidRequest, which shows the format."""
    found = _CONSTRAINT.fullmatch(text) if len(text) <= MAX_LENGTH else None
    if found is None:
        raise InvalidRequest(
            f"constraint {text[:64]!r} is not understood; write node.labels.KEY==VALUE, "
            "node.name==VALUE or node.id==VALUE, or != for the opposite"
        )
    label = found["label"] or ""
    return Constraint(found["field"] or "labels", label, found["operator"] == "==", found["value"])


def check(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the constraints in normalised form. Raises InvalidRequest."""
    parsed = tuple(str(parse_constraint(text)) for text in texts)
    if len(parsed) > MAX_CONSTRAINTS:
        raise InvalidRequest(f"a service takes at most {MAX_CONSTRAINTS} constraints")
    return parsed


_NO_NODES: Final = frozenset[str]()


def unfit(node: NodeRecord | None, constraints: Iterable[Constraint]) -> str:
    """Return why a node is drained or fails these constraints, or "". See also `delivery`."""
    if node is None:
        return "its node is gone"
    if node.availability is not Availability.ACTIVE:
        by = f" by {node.availability_by}" if node.availability_by else ""
        return f"node {node.name} is drained{by}"
    for constraint in constraints:
        if not constraint.holds(node):
            return f"node {node.name} does not satisfy {constraint}"
    return ""


class NodePool:
    """An index of the nodes that may get tasks, by name, id, labels and reservation.

    Checking every node for every service would let an operator keep the managers busy with services
    that fit nowhere.
    """

    def __init__(self) -> None:
        self._ids: set[str] = set()
        self._matching = defaultdict[tuple[str, str, str], set[str]](set)
        """(field, key, value) as in a constraint -> the ids of the nodes with that value."""
        self._reserved: set[str] = set()
        self.evicted: set[str] = set()
        self.checking_images: set[str] = set()

    def add(self, node: NodeRecord, checks_images: bool | None) -> None:
        """Add a node that is ready, unless it is drained."""
        if unfit(node, ()):
            return
        self._ids.add(node.id)
        if node.reserved_for:
            self._reserved.add(node.id)
        if node.revoked_at is not None:
            self.evicted.add(node.id)
        if checks_images:
            self.checking_images.add(node.id)
        for term in _terms(node):
            self._matching[term].add(node.id)

    def discard(self, node: NodeRecord) -> None:
        """Remove a node if it is in the pool. Pass the same record as to `add`."""
        if node.id not in self._ids:
            return
        for node_ids in (self._ids, self._reserved, self.evicted, self.checking_images):
            node_ids.discard(node.id)
        for term in _terms(node):
            self._matching[term].discard(node.id)
            if not self._matching[term]:
                del self._matching[term]

    def fitting(self, constraints: Sequence[str]) -> set[str]:
        """Return the ids of the nodes that satisfy every constraint; do not change them."""
        found = self._ids
        for constraint in map(parse_constraint, constraints):
            if not found:
                break
            key = (constraint.field, constraint.key, constraint.value)
            matching = self._matching.get(key, _NO_NODES)
            found = found & matching if constraint.equal else found - matching
        return found

    def accepting(self, node_ids: set[str], labels: Mapping[str, str]) -> set[str]:
        """Return those nodes that are unreserved, or reserved for one of a service's labels."""
        if not self._reserved:
            return node_ids
        own = (
            self._matching.get(("reserved", "", "=".join(label)), ()) for label in labels.items()
        )
        return node_ids - (node_ids & self._reserved).difference(*own)


def _terms(node: NodeRecord) -> Iterator[tuple[str, str, str]]:
    yield "id", "", node.id
    yield "name", "", node.name
    yield from (("labels", key, value) for key, value in node.labels.items())
    yield from (("reserved", "", label) for label in node.reserved_for)


def check_preferences(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the preferences. Raises InvalidRequest, which shows the format."""
    checked = tuple(texts)
    for text in checked:
        _label(text)
    if len(checked) > MAX_PREFERENCES or len(set(checked)) < len(checked):
        raise InvalidRequest(
            f"a service takes at most {MAX_PREFERENCES} placement preferences, each once"
        )
    return checked


def best_first(
    candidates: Iterable[NodeRecord],
    occupied: Iterable[NodeRecord],
    texts: Sequence[str],
    rank: Rank,
) -> Iterator[NodeRecord]:
    """Yield the nodes for a service's next tasks, the best first.

    `occupied`: the nodes of its present tasks; yielded nodes are counted as well.
    """
    return _order_by_preferences(sorted(candidates, key=rank), occupied, texts, sign=1)


def worst_first(
    candidates: Iterable[NodeRecord],
    occupied: Iterable[NodeRecord],
    texts: Sequence[str],
    rank: Rank,
) -> Iterator[NodeRecord]:
    """Yield the nodes whose tasks are removed first, the worst first.

    `occupied`: the nodes of all present tasks, including `candidates`; yielded nodes no longer
    count.
    """
    return _order_by_preferences(
        sorted(candidates, key=rank, reverse=True), occupied, texts, sign=-1
    )


def _order_by_preferences(
    order: Sequence[NodeRecord], occupied: Iterable[NodeRecord], texts: Sequence[str], sign: int
) -> Iterator[NodeRecord]:
    """Yield every node of `order`, in that order unless a preference changes it."""
    numbered = list(enumerate(order))
    root = _Group(numbered, list(occupied), [_label(text) for text in texts], sign, set())
    for _ in order:
        yield order[root.take()]


class _Group:
    """The nodes that share one value of a label, subdivided by the next preference's label.

    Nodes are represented by their index in the ranking. `take` does not scan the other nodes,
    because a cluster can have thousands.
    """

    def __init__(
        self,
        numbered: Sequence[tuple[int, NodeRecord]],
        occupied: Sequence[NodeRecord],
        labels: Sequence[str],
        sign: int,
        taken: set[int],
    ) -> None:
        """Group `numbered`, which is empty only for the root.

        `sign`: 1 if the group with the fewest tasks goes first, -1 if the one with the most;
        `taken`: the indexes taken so far, shared by all groups.
        """
        self._left = [place for place, _ in reversed(numbered)]
        self._taken = taken
        self._parts: list[tuple[int, int, _Group]] = []
        if not labels:
            return
        inside, holding = _by_value(numbered, occupied, labels[0])
        for value, part in inside.items():
            mine = holding[value]
            group = _Group(part, mine, labels[1:], sign, taken)
            self._parts.append((sign * len(mine), part[0][0], group))
        heapq.heapify(self._parts)

    def take(self) -> int:
        """Remove the next index from this group, which is not empty, and return it."""
        if not self._parts:
            place = self._left.pop()
            self._taken.add(place)
            return place
        weight, _, part = self._parts[0]
        place = part.take()
        first = part.first()
        if first is None:
            heapq.heappop(self._parts)
        else:
            # The group now has one task more, or one less: either way it is chosen later.
            heapq.heapreplace(self._parts, (weight + 1, first, part))
        return place

    def first(self) -> int | None:
        """Return the first index that is left, or None."""
        while self._left and self._left[-1] in self._taken:
            self._left.pop()
        return self._left[-1] if self._left else None


def _by_value(
    numbered: Iterable[tuple[int, NodeRecord]], occupied: Iterable[NodeRecord], label: str
) -> tuple[dict[str, list[tuple[int, NodeRecord]]], defaultdict[str, list[NodeRecord]]]:
    """Group the nodes, and the nodes with tasks, by their value of a label."""
    inside = defaultdict[str, list[tuple[int, NodeRecord]]](list)
    holding = defaultdict[str, list[NodeRecord]](list)
    for place, node in numbered:
        inside[node.labels.get(label, "")].append((place, node))
    for node in occupied:
        holding[node.labels.get(label, "")].append(node)
    return inside, holding


def _label(text: str) -> str:
    found = _PREFERENCE.fullmatch(text)
    if found is None:
        raise InvalidRequest(
            f"placement preference {text[:64]!r} is not understood; write spread=node.labels.KEY"
        )
    return found["label"]
