"""A table sorts its records by name once, and keeps that order up to date."""

import random

import pytest

from strongroom.cluster.protocol.errors import IntegrityError, InvariantViolation
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeRecord, OperatorRecord, OperatorRole
from strongroom.cluster.store.tables import NameOrder
from strongroom.cluster.store.view import Stored, View


class CountedName(str):
    """A record name that counts how often it is compared, to measure the cost of sorting."""

    __slots__ = ()
    compared = 0

    def __lt__(self, other: str) -> bool:
        CountedName.compared += 1
        return str.__lt__(self, other)

    __hash__ = str.__hash__


def put_node(view: View, record_id: str, name: str, revoked_at: float | None = None) -> None:
    record = NodeRecord(id=record_id, name=name, created_at=0.0, revoked_at=revoked_at)
    view.put(Stored(record, 1, 1))


def list_nodes(view: View, after: str = "", prefix: str = "") -> list[tuple[str, str]]:
    found = view.nodes.by_name(after, prefix)
    return [(stored.record.name, stored.record.id) for stored in found]


def test_records_stay_sorted_by_name_after_creation_removal_and_renaming(seed: int) -> None:
    draw, view, known = random.Random(seed), View(str.encode), dict[str, str]()
    for turn in range(500):
        record_id, name = f"n{draw.randrange(40)}", f"{draw.choice('ab')}{draw.randrange(15)}"
        if draw.random() < 0.3:
            view.drop(Kind.NODE, record_id)
            known.pop(record_id, None)
        else:
            put_node(view, record_id, name)
            known[record_id] = name
        if turn > 50:
            found = list_nodes(view)
            assert [name for name, _ in found] == sorted(known.values())
            assert {record_id: name for name, record_id in found} == known
            after = draw.choice(["", "a", "a7", "b", "zz"])
            expected = sorted(n for n in known.values() if n > after and n.startswith("b1"))
            assert [name for name, _ in list_nodes(view, after, "b1")] == expected


def test_evicted_node_and_new_node_with_the_same_name_are_both_listed() -> None:
    view = View(str.encode)
    put_node(view, "old", "n1")
    assert list_nodes(view) == [("n1", "old")]
    put_node(view, "old", "n1", revoked_at=1.0)
    put_node(view, "new", "n1")
    assert {record_id for _, record_id in list_nodes(view)} == {"old", "new"}
    view.drop(Kind.NODE, "old")
    assert list_nodes(view) == [("n1", "new")]


def test_inserts_and_listings_do_not_sort_all_names_again() -> None:
    view, count = View(str.encode), 2_000
    for number in range(count):
        put_node(view, f"n{number}", CountedName(f"{number * 7_919 % count:05}"))
    CountedName.compared = 0
    list_nodes(view)
    first = CountedName.compared
    assert first >= count
    CountedName.compared = 0
    for number in range(100):
        put_node(view, f"more{number}", CountedName(f"x{number}"))
        assert len(list_nodes(view, CountedName("01000"))) == 999 + number + 1
    assert CountedName.compared < 100 * 50


def test_listing_a_record_kind_with_an_integrity_fault_fails() -> None:
    view = View(str.encode)
    put_node(view, "a", "a")
    view.report_fault(Kind.NODE.value, "a test")
    with pytest.raises(IntegrityError):
        view.nodes.by_name()


def test_sorting_by_name_is_refused_for_records_without_a_name() -> None:
    operator = OperatorRecord(id="n1", role=OperatorRole.ADMIN, created_at=0.0)
    with pytest.raises(InvariantViolation):
        NameOrder([operator])


def test_records_filtered_by_label_stay_sorted_by_name_as_labels_change(seed: int) -> None:
    draw, view, known = random.Random(seed), View(str.encode), dict[str, NodeRecord]()
    scopes = [{}, {"team": "red"}, {"team": "red", "env": "prod"}, {"team": "none"}]
    for turn in range(500):
        record_id = f"n{draw.randrange(30)}"
        labels = {"team": draw.choice(["red", "blue"]), "env": draw.choice(["prod", "dev"])}
        name = f"{draw.choice('ab')}{draw.randrange(15)}"
        known[record_id] = NodeRecord(id=record_id, name=name, labels=labels, created_at=0.0)
        view.put(Stored(known[record_id], 1, 1))
        if draw.random() < 0.3:
            view.drop(Kind.NODE, record_id)
            del known[record_id]
        for scope in scopes if turn > 50 else ():
            found = [
                (stored.record.name, stored.record.id)
                for stored in view.nodes.by_name(scopes=[scope])
            ]
            carrying = [n for n in known.values() if scope.items() <= n.labels.items()]
            assert sorted(found) == sorted((node.name, node.id) for node in carrying)
            assert [name for name, _ in found] == sorted(name for name, _ in found)
