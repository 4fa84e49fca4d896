"""The checks of files, deliveries and replicas detect planted errors, and accept correct data."""

from dataclasses import replace
from typing import Any

import pytest

from tests.search.faults.deliveries import (
    Receipt,
    check_acknowledgements,
    check_files,
    check_probe_messages,
    check_replicas,
    compare_files,
    list_desired_files,
)
from tests.search.faults.history import Operation
from tests.search.faults.observer import BROKEN, FileChange

VALUES = {"a": ("s0", 1), "b": ("s0", 2), "x": ("s1", 1), "u": ("s0", None)}
RECEIPTS = [Receipt("s0", number, "n1", "id") for number in (1, 2)]
LASTING = [("n1", "v0", "s0")]


def check_marks(*marks: str) -> list[str]:
    sights = [FileChange(float(at), "n1", "v0", "s0", mark) for at, mark in enumerate(marks)]
    wanted = [("s0", 1), ("s0", 2)]
    return list(
        check_files(sights, VALUES, RECEIPTS, {"id": "v0"}, LASTING, lambda *_place: wanted)
    )


def test_file_check_accepts_versions_delivered_in_rotation_order() -> None:
    assert check_marks("a", "u", "b") == []


@pytest.mark.parametrize(
    ("marks", "word"),
    [
        (["a", ""], "should have stayed"),
        (["a", BROKEN], "nobody wrote"),
        (["a", "invented"], "nobody wrote"),
        (["b", "a"], "came after"),
        (["x"], "a value of s1"),
    ],
)
def test_checker_reports_a_secret_file_that_is_missing_or_has_the_wrong_content(
    marks: list[str], word: str
):
    assert any(word in fault for fault in check_marks(*marks))


def test_checker_reports_a_secret_file_whose_delivery_was_never_recorded() -> None:
    sights = [FileChange(1.0, "n1", "v0", "s0", "b")]
    faults = list(check_files(sights, VALUES, RECEIPTS[:1], {"id": "v0"}, (), None))
    assert faults == ["n1 v0/s0 at 1.00: version 2 of s0 has no receipt"]


@pytest.mark.parametrize(("marks", "right"), [(["b", "a"], True), (["b", "a", "b"], False)])
def test_secret_file_may_return_to_an_earlier_version_only_after_a_rollback_in_the_store(
    marks: list[str], right: bool
):
    sights = [FileChange(float(at), "n1", "v0", "s0", mark) for at, mark in enumerate(marks)]
    wanted = [("s0", 1), ("s0", 2), ("s0", 1)]
    names = {"id": "v0"}
    faults = list(check_files(sights, VALUES, RECEIPTS, names, (), lambda *_place: wanted))
    assert (faults == []) is right


HELLO = {"kind": "hello", "session": 1, "at": 10.0, "highest": 5}
SNAPSHOT = {
    "kind": "snapshot",
    "session": 1,
    "at": 11.0,
    "revision": 9,
    "base": None,
    "missing": [],
    "files": [["id", "secret", 1]],
}
DELTA = {**SNAPSHOT, "kind": "delta", "base": 9, "revision": 12}
ACKNOWLEDGED = Operation(1, "c", "k", "rotate", end=4.0, outcome="ok", revision="9")


def check_messages(*messages: dict[str, Any], end: float = 4.0) -> list[str]:
    operations = [replace(ACKNOWLEDGED, end=end)]
    keys, first = {("secret", 1, "id"): ["key"]}, {"key": 8}
    return list(check_probe_messages(messages, operations, 5.0, keys, first))


def test_delivery_check_accepts_snapshot_followed_by_matching_delta() -> None:
    assert check_messages(HELLO, SNAPSHOT, DELTA) == []


@pytest.mark.parametrize(
    ("messages", "word"),
    [
        ([HELLO, {**SNAPSHOT, "revision": 8}], "was acknowledged before"),
        ([{**HELLO, "highest": 11}, SNAPSHOT], "came after 11"),
        ([HELLO, SNAPSHOT, {**DELTA, "base": 8}], "builds on 8"),
        ([HELLO, {**SNAPSHOT, "missing": [["secret", 1]]}], "no value came"),
        ([HELLO, {**SNAPSHOT, "files": [["id", "secret", 2]]}], "has no receipt"),
    ],
)
def test_checker_reports_an_outdated_reordered_or_incomplete_message_to_a_node(
    messages: list[dict[str, Any]], word: str
):
    assert any(word in fault for fault in check_messages(*messages))


def test_checker_reports_outdated_data_sent_to_a_node_that_asked_to_resync() -> None:
    again = {**HELLO, "kind": "resync", "at": 13.0}
    stale = {**SNAPSHOT, "at": 14.0}
    assert check_messages(HELLO, SNAPSHOT, again, stale, end=7.0) == []
    older = {**SNAPSHOT, "revision": 8, "at": 11.0}
    faults = check_messages(HELLO, older, again, {**stale, "revision": 8}, end=7.0)
    assert faults == ["session 1 at 14.00: revision 8, but 9 was acknowledged before"]


def test_initial_sync_of_a_node_may_omit_changes_made_after_the_node_connected() -> None:
    assert check_messages(HELLO, {**SNAPSHOT, "revision": 8}, end=6.0) == []


def test_delivery_check_reports_a_value_sent_before_its_delivery_was_recorded() -> None:
    early = {**SNAPSHOT, "revision": 9}
    receipts = {("secret", 1, "id"): ["later", "again"]}
    faults = list(check_probe_messages([early], [], 0, receipts, {"later": 10, "again": 11}))
    assert faults == ["session 1 at 11.00: secret/1 was sent before its receipt was written"]
    assert list(check_probe_messages([early], [], 0, receipts, {"later": 10, "again": 8})) == []


STORE = {"files": [["v0", "n1", "s0", "id", 2]], "secret_names": {"id": "s0"}}
PLACES = {("n1", "v0", "s0"): "b", ("n2", "v0", "s0"): ""}


def test_convergence_check_accepts_files_that_match_the_store() -> None:
    assert compare_files(list_desired_files(STORE), PLACES, VALUES) == []


@pytest.mark.parametrize(
    ("place", "mark", "word"),
    [
        ("n1", "a", "is wanted"),
        ("n1", "", "is missing"),
        ("n1", "x", "is wanted"),
        ("n2", "b", "should be gone"),
    ],
)
def test_convergence_check_reports_wrong_missing_or_unwanted_file(place: str, mark: str, word: str):
    found = PLACES | {(place, "v0", "s0"): mark}
    (wrong,) = compare_files(list_desired_files(STORE), found, VALUES)
    assert word in wrong


def check_receipt(
    node_id: str = "n1", *, acked: int = 0, dropped: int = 0, failed: int = 0
) -> list[str]:
    receipt = ["id", 2, node_id, "v0", ["key"], bool(acked), bool(dropped), bool(failed)]
    nodes = {"n1": "agent-1", "n2": "agent-2"}
    store = {"nodes": nodes, "evicted": ["n2"], "secret_names": {"id": "s0"}, "receipts": [receipt]}
    return check_acknowledgements(store)


def test_checker_reports_a_delivery_that_the_node_never_acknowledged() -> None:
    assert check_receipt() == ["agent-1 said nothing of version 2 of s0 for v0"]


def test_checker_accepts_a_delivery_if_its_node_reported_the_result_or_left_the_cluster() -> None:
    assert check_receipt(acked=1) == check_receipt(dropped=1) == check_receipt(failed=1) == []
    assert check_receipt("n2") == check_receipt("n3") == []


def test_replica_check_reports_etcd_members_with_different_data() -> None:
    same = {"k": "1/x"}
    assert check_replicas({"m1": same, "m2": dict(same)}) == []
    assert check_replicas({"m1": same, "m2": {"k": "1/y"}}) != []
    assert check_replicas({"m1": same, "m3": {}}) != []
