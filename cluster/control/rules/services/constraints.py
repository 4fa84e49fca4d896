"""Placement constraints and preferences: which nodes a service may use, and in which order. Pure.

A constraint such as `node.labels.KEY==VALUE`, `node.name!=VALUE` or `node.id==VALUE` excludes the
nodes that do not satisfy it.

The preference `spread=node.labels.KEY` spreads tasks evenly over the values of a node label. It
decides which nodes get new tasks first, and which tasks are removed first. A preference never moves
an existing task, and never excludes a node. Nodes without the label form a separate group. Several
preferences nest: for example, tasks are spread over zones, and within each zone over racks.
Source: placement preferences of `docker service create`.
"""

import heapq
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from strongroom.cluster.protocol.errors import InvalidRequest, Reason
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
    """The key of the node label to compare; empty if `field` is "id" or "name"."""
    equal: bool
    value: str

    def holds(self, node: NodeRecord) -> bool:
        """Return whether `node` satisfies this constraint.

        A label that the node lacks counts as unequal to every value.
        """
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
    """Parse a constraint such as `node.name==n1`. Raises InvalidRequest for bad syntax."""
    found = _CONSTRAINT.fullmatch(text) if len(text) <= MAX_LENGTH else None
    if found is None:
        raise InvalidRequest(
            f"constraint {text[:64]!r} is not understood; write node.labels.KEY==VALUE, "
            "node.name==VALUE or node.id==VALUE, or != for the opposite",
            reason=Reason.INVALID_CONSTRAINT,
        )
    label = found["label"] or ""
    return Constraint(found["field"] or "labels", label, found["operator"] == "==", found["value"])


def check(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the constraints in normalised form. Raises InvalidRequest."""
    parsed = tuple(str(parse_constraint(text)) for text in texts)
    if len(parsed) > MAX_CONSTRAINTS:
        raise InvalidRequest(
            f"a service takes at most {MAX_CONSTRAINTS} constraints",
            reason=Reason.INVALID_CONSTRAINT,
        )
    return parsed


_NO_NODES: Final = frozenset[str]()


def unfit(node: NodeRecord | None, constraints: Iterable[Constraint]) -> str:
    """Return why `node` cannot run a task with these `constraints`, or "" if it can.

    A removed or drained node never can. The module `delivery` checks further conditions.
    """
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

    Without the index, placement would check every node for every service. An operator could then
    overload the managers by creating services whose constraints no node satisfies.
    """

    def __init__(self) -> None:
        self._ids: set[str] = set()
        self._matching = defaultdict[tuple[str, str, str], set[str]](set)
        """Maps a node attribute, such as ("labels", "zone", "a"), to the ids of matching nodes."""
        self._reserved: set[str] = set()
        self.evicted: set[str] = set()
        self.checking_images: set[str] = set()

    def add(self, node: NodeRecord, checks_images: bool | None) -> None:
        """Add a connected node to the pool. A drained or removed node is ignored.

        `checks_images` says whether the node's agent can verify image signatures.
        """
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
        """Return the ids of the nodes that satisfy every constraint.

        The returned set must not be modified.
        """
        found = self._ids
        for constraint in map(parse_constraint, constraints):
            if not found:
                break
            key = (constraint.field, constraint.key, constraint.value)
            matching = self._matching.get(key, _NO_NODES)
            found = found & matching if constraint.equal else found - matching
        return found

    def accepting(self, node_ids: set[str], labels: Mapping[str, str]) -> set[str]:
        """Return the subset of `node_ids` that accepts a service with these `labels`.

        A node accepts the service if the node is unreserved, or reserved for one of the labels.
        """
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
    """Validate and return placement preferences such as `spread=node.labels.zone`.

    Raises InvalidRequest.
    """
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
    """Yield `candidates` in the order in which they should get new tasks of a service.

    `texts` holds the service's placement preferences, which say how to spread the tasks. `occupied`
    lists the nodes that already run the service. Each yielded node then counts as occupied too. The
    sort key `rank` breaks ties.
    """
    return _order_by_preferences(sorted(candidates, key=rank), occupied, texts, sign=1)


def worst_first(
    candidates: Iterable[NodeRecord],
    occupied: Iterable[NodeRecord],
    texts: Sequence[str],
    rank: Rank,
) -> Iterator[NodeRecord]:
    """Yield `candidates` in the order in which a service's tasks should be taken off them.

    `texts` holds the service's placement preferences, which say how to spread the remaining tasks.
    `occupied` lists all nodes that run the service, including the candidates. A yielded node no
    longer counts as occupied. The sort key `rank` breaks ties.
    """
    return _order_by_preferences(
        sorted(candidates, key=rank, reverse=True), occupied, texts, sign=-1
    )


def _order_by_preferences(
    order: Sequence[NodeRecord], occupied: Iterable[NodeRecord], texts: Sequence[str], sign: int
) -> Iterator[NodeRecord]:
    """Yield the nodes in `order`, rearranged to spread a service's tasks evenly.

    `texts` holds the placement preferences, and `occupied` the nodes that already have a task.
    `sign` is 1 when adding tasks, and -1 when removing tasks.
    """
    numbered = list(enumerate(order))
    root = _Group(numbered, list(occupied), [_label(text) for text in texts], sign, set())
    for _ in order:
        yield order[root.take()]


class _Group:
    """A set of nodes with the same value of a label, such as all nodes in one zone.

    Groups form a tree, with one level for each placement preference: for example, zones and then
    racks. `take` descends the tree to pick the next node, which avoids scanning thousands of nodes.
    A node is identified by its index in the sorted list of candidates.
    """

    def __init__(
        self,
        numbered: Sequence[tuple[int, NodeRecord]],
        occupied: Sequence[NodeRecord],
        labels: Sequence[str],
        sign: int,
        taken: set[int],
    ) -> None:
        """Build a group, with one level of subgroups for each label key in `labels`.

        - `numbered` holds the candidate nodes as (index, node). Only the root group can be empty.
        - `occupied` holds the group's nodes that already have a task.
        - `sign` is 1 to prefer the subgroup with the fewest tasks, or -1 for the most tasks.
        - `taken` collects the indexes of the chosen nodes. All groups share this set.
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
        """Remove the preferred node from this non-empty group, and return the node's index."""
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
        """Return the lowest index of a node that is still in this group, or None if it is empty."""
        while self._left and self._left[-1] in self._taken:
            self._left.pop()
        return self._left[-1] if self._left else None


def _by_value(
    numbered: Iterable[tuple[int, NodeRecord]], occupied: Iterable[NodeRecord], label: str
) -> tuple[dict[str, list[tuple[int, NodeRecord]]], defaultdict[str, list[NodeRecord]]]:
    """Group nodes by their value of `label`.

    Returns one dict for the candidate nodes in `numbered`, and another for the nodes in `occupied`.
    """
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
