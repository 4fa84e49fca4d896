"""The checks of the records' history detect planted errors, and accept correct histories."""

from typing import Any

import pytest

from tests.search.faults.checker import WatchLog, find_last_contiguous_revision
from tests.search.faults.entitlements import Body, Event, Timeline
from tests.search.faults.promises import check_exposure_marks, check_manifests, check_records

TASKS = ("t1", "t2")
NODES = {"t1": "n1", "t2": "n2"}


def version(number: int, state: str, turn: int = 0) -> Body:
    return {
        "number": number,
        "state": state,
        "created_at": float(number),
        "left_turn": turn,
        "destroyed": False,
        "exposed_at": None,
    }


def secret(*versions: Body) -> Body:
    numbers = [entry["number"] for entry in versions]
    return {"id": "s", "name": "db", "versions": list(versions), "next_number": max(numbers) + 1}


def rollout(state: str = "running", **more: Any) -> Body:
    """Return the record of a rollout of version 2 that has not reached any task yet."""
    body: Body = {
        "id": "r",
        "name": "db",
        "state": state,
        "secret_id": "s",
        "service_id": None,
        "reason": "",
        "version": 2,
        "spec_number": None,
        "policy": {"canary": 1},
        "before_version": 1,
        "before_spec_number": None,
        "canary_passed": False,
        "finished_at": None,
        "held_specs": [],
        "targets": [target(node) for node in NODES.values()],
    }
    return body | more


def target(node: str, released_at: float | None = None, state: str = "pending") -> Body:
    return {
        "service_id": "v",
        "node_id": node,
        "state": state,
        "released_at": released_at,
        "before": None,
    }


def receipt(number: int, node: str = "n1", issued_at: float = 1.0) -> Body:
    return {
        "secret_id": "s",
        "version": number,
        "node_id": node,
        "service_id": "v",
        "issued_at": issued_at,
        "dropped_at": None,
        "secret_name": "db",
        "node_name": node,
        "service_name": "web",
    }


REFERENCE = {"secret_id": "s", "target": "db", "version": None, "previous": True}
INITIAL_EVENTS: list[Event] = [
    (1, 0.0, [("secret", "s", secret(version(1, "primary")))]),
    (2, 0.0, [("service", "v", {"id": "v", "name": "web", "spec": {"references": [REFERENCE]}})]),
    *(
        (3, 0.0, [("node", node, {"id": node, "name": node, "revoked_at": None})])
        for node in NODES.values()
    ),
    (
        4,
        0.0,
        [
            ("task", task, {"service_id": "v", "node_id": node, "state": "running"})
            for task, node in NODES.items()
        ],
    ),
]
ROTATED = secret(version(1, "active", 1), version(2, "primary"))
HELD: Event = (5, 0.0, [("secret", "s", ROTATED), ("rollout", "r", rollout())])
AT_CANARY = rollout(targets=[target("n1", 1.0, "released"), target("n2")])
"""A rollout that has released its change to the first node only."""


def check_events(*events: Event, refused: bool = False) -> list[str]:
    every = [*INITIAL_EVENTS, *events]
    versions = {("db", 2)} if refused else set()
    return list(check_records(every, Timeline.of(every), versions))


def at(revision: int, kind: str, record_id: str, body: Body) -> Event:
    return (revision, 0.0, [(kind, record_id, body)])


def test_checker_accepts_a_delivery_to_a_canary_task_that_the_rollout_has_reached() -> None:
    assert (
        check_events(HELD, at(6, "rollout", "r", AT_CANARY), at(7, "receipt", "x", receipt(2)))
        == []
    )


@pytest.mark.parametrize("node", ["n1", "n2"])
def test_checker_reports_a_delivery_to_a_task_that_the_rollout_has_not_reached(node: str) -> None:
    faults = check_events(
        HELD, at(6, "receipt", "x", receipt(2, node)), at(7, "rollout", "r", AT_CANARY)
    )
    (fault,) = faults
    assert f"version 2 of db for web on {node} is issued" in fault


def test_checker_reports_a_delivery_to_an_evicted_node() -> None:
    gone = {"id": "n1", "name": "n1", "revoked_at": 9.0}
    issued = at(6, "receipt", "x", receipt(1))
    again = at(8, "receipt", "x", receipt(1, issued_at=2.0))
    noted = at(8, "receipt", "x", receipt(1) | {"acked_at": 3.0})
    assert check_events(issued, at(7, "node", "n1", gone), noted) == []
    (fault,) = check_events(issued, at(7, "node", "n1", gone), again)
    assert "to a node that is evicted" in fault


def test_checker_accepts_a_delivery_to_a_node_that_is_evicted_in_the_same_transaction():
    gone = {"id": "n1", "name": "n1", "revoked_at": 9.0}
    merged: Event = (6, 0.0, [("receipt", "x", receipt(1)), ("node", "n1", gone)])
    assert check_events(merged) == []
    (fault,) = check_events(merged, at(7, "receipt", "x", receipt(1, issued_at=2.0)))
    assert "revision 7" in fault
    assert "to a node that is evicted" in fault


@pytest.mark.parametrize(
    ("body", "word"),
    [
        (secret(version(1, "active", 1), version(2, "active")), "0 primary"),
        (secret(version(1, "primary"), version(2, "primary")), "2 primary"),
        (secret(version(1, "primary")), "went back"),
        (secret(version(1, "active", 1), version(2, "primary") | {"created_at": 9.0}), "another"),
    ],
)
def test_checker_reports_a_secret_with_an_invalid_version_history(body: Body, word: str) -> None:
    faults = check_events(HELD, at(6, "secret", "s", body))
    assert any(word in fault for fault in faults), faults


def test_checker_reports_a_withdrawn_secret_version_that_becomes_active_again() -> None:
    retired = secret(version(1, "retired", 1), version(2, "primary"))
    (fault,) = check_events(HELD, at(6, "secret", "s", retired), at(7, "secret", "s", ROTATED))
    assert "was retired and is active again" in fault


def test_checker_reports_a_rollback_after_which_the_failed_version_is_still_current() -> None:
    back = secret(version(1, "primary"), version(2, "retired", 2))
    turned = ("rollout", "r", rollout("rolling_back"))
    assert check_events(HELD, (6, 0.0, [turned, ("secret", "s", back)])) == []
    (fault,) = check_events(HELD, (6, 0.0, [turned]))
    assert "goes back, and version 2 is primary" in fault


EXPOSED = secret(version(1, "active", 1) | {"exposed_at": 5.0}, version(2, "primary"))


def test_checker_reports_an_automatic_rollback_to_a_compromised_secret_version():
    marked = at(6, "secret", "s", EXPOSED)
    back = secret(version(1, "primary") | {"exposed_at": 5.0}, version(2, "retired", 2))

    def turned(reason: str) -> Event:
        body = rollout("rolling_back", reason=reason)
        return (7, 0.0, [("rollout", "r", body), ("secret", "s", back)])

    assert check_events(HELD, marked, turned("taken back by admin")) == []
    assert check_events(HELD, turned("unhealthy")) == []
    (fault,) = check_events(HELD, marked, turned("unhealthy"))
    assert "returns by itself to version 1" in fault


def test_checker_reports_a_rollout_that_wrongly_treats_the_previous_version_as_compromised():
    reason = "that would return to a version that an evicted node had"
    paused = at(7, "rollout", "r", rollout("paused", reason=reason))
    assert check_events(HELD, at(6, "secret", "s", EXPOSED), paused) == []
    (fault,) = check_events(HELD, paused)
    assert "no evicted node had version 1" in fault


def test_checker_reports_a_rollback_that_leaves_a_task_on_the_new_secret_version() -> None:
    left = rollout("rolled_back", targets=[target("n1", 1.0, "released")], finished_at=9.0)
    faults = check_events(HELD, at(6, "rollout", "r", left))
    assert any("1 tasks are not back" in fault for fault in faults)


def test_checker_reports_a_rollout_that_continues_before_the_canary_is_healthy() -> None:
    both = rollout(targets=[target("n1", 1.0, "released"), target("n2", 1.0, "released")])
    (fault,) = check_events(HELD, at(6, "rollout", "r", AT_CANARY), at(7, "rollout", "r", both))
    assert "2 tasks have db/2 before a canary passed" in fault


def test_rollout_that_accepts_an_unhealthy_version_is_reported() -> None:
    done = rollout(targets=[target("n1", 1.0, "done"), target("n2")])
    passed = rollout(canary_passed=True)
    for body, word in ((done, "done on a task"), (passed, "passed its canaries")):
        assert check_events(HELD, at(6, "rollout", "r", body)) == []
        (fault,) = check_events(HELD, at(6, "rollout", "r", body), refused=True)
        assert word in fault


def test_two_concurrent_rotations_of_the_same_secret_are_reported() -> None:
    rotation = {"id": "a", "secret_id": "s", "name": "db", "finished_at": None, "version": 2}
    first, second = at(6, "rotation", "a", rotation), at(7, "rotation", "b", rotation | {"id": "b"})
    assert check_events(first, at(7, "rotation", "a", rotation | {"finished_at": 1.0})) == []
    assert "2 rotations under way" in check_events(first, second)[0]


def check_snapshot(revision: int, *versions: int) -> list[str]:
    """Pretend that node n2 was sent `versions` of a secret, and return the violations found.

    The versions arrive in a snapshot at `revision`. The store's history is always the same: version
    2 is rolled out, and n2 is not a canary.
    """
    retired = secret(version(1, "retired", 1), version(2, "primary"))
    every = [*INITIAL_EVENTS, HELD, at(7, "rollout", "r", rollout("finished", finished_at=1.0))]
    every.append(at(8, "secret", "s", retired))
    message = {"kind": "snapshot", "session": 1, "revision": revision}
    files = {"files": [["v", "s", number] for number in versions]}
    return list(check_manifests([message | files], "n2", Timeline.of(every), 9))


@pytest.mark.parametrize(("revision", "versions"), [(5, [1]), (7, [1, 2]), (9, [2]), (10, [7])])
def test_checker_accepts_a_node_snapshot_with_exactly_the_assigned_secret_versions(
    revision: int, versions: list[int]
):
    assert check_snapshot(revision, *versions) == []


@pytest.mark.parametrize(
    ("revision", "versions", "word"),
    [
        (5, [1, 2], "sent version 2 of db"),
        (8, [1, 2], "sent version 1 of db"),
        (7, [2], "1 files are missing"),
    ],
)
def test_checker_reports_a_node_that_was_sent_other_secret_versions_than_it_was_assigned(
    revision: int, versions: list[int], word: str
) -> None:
    (fault,) = check_snapshot(revision, *versions)
    assert word in fault


@pytest.mark.parametrize(
    ("kind", "issued", "versions", "word"),
    [
        ("delta", None, [1], ""),
        ("delta", receipt(2, "n2") | {"dropped_at": 2.0}, [1], ""),
        ("delta", receipt(2, "n2"), [1, 2], ""),
        ("delta", receipt(2, "n2"), [1], "1 files are missing"),
        ("delta", None, [1, 2], "sent version 2 of db"),
        ("delta", None, [], "1 files are missing"),
        ("snapshot", None, [1], "1 files are missing"),
    ],
)
def test_checker_reports_an_update_that_sends_a_node_an_outdated_secret_version(
    kind: str, issued: Body | None, versions: list[int], word: str
) -> None:
    """An incremental update may list the old version until the new one is recorded as sent."""
    every = [
        *INITIAL_EVENTS,
        at(4, "receipt", "a", receipt(1, "n2")),
        at(5, "secret", "s", ROTATED),
    ]
    every.append(at(6, "receipt", "b", issued))
    messages = [
        {"kind": "snapshot", "session": 1, "revision": 4, "files": [["v", "s", 1]]},
        {"kind": kind, "session": 1, "revision": 6, "files": [["v", "s", n] for n in versions]},
    ]
    faults = list(check_manifests(messages, "n2", Timeline.of(every), 9))
    assert [word in fault for fault in faults] == ([True] if word else [])


def test_reference_model_predicts_the_sequence_of_versions_in_each_secret_file() -> None:
    every = [*INITIAL_EVENTS, HELD, at(7, "rollout", "r", rollout("finished", finished_at=1.0))]
    timeline = Timeline.of(every)
    assert timeline.versions("n2", "web", "db") == [("db", 1), ("db", 2)]
    assert timeline.versions("n2", "web", "db.previous") == [("db", 1)]


def test_checker_requires_secrets_known_to_an_evicted_node_to_be_flagged_as_compromised() -> None:
    store: dict[str, Any] = {"evicted": ["n2"], "secret_names": {}, "unmarked": [["s", 2]]}
    assert list(check_exposure_marks(store, [("s", 2, "n1"), ("s", 1, "n2")])) == []
    assert len(list(check_exposure_marks(store, [("s", 2, "n2")]))) == 1


def test_history_merged_from_etcd_watches_ends_at_the_first_missing_revision() -> None:
    start = WatchLog("a", [(2, ()), (9, ())], from_start=True)
    assert find_last_contiguous_revision([WatchLog("b", [(9, ()), (20, ())]), start]) == 20
    assert find_last_contiguous_revision([WatchLog("b", [(12, ()), (20, ())]), start]) == 9
    assert find_last_contiguous_revision([WatchLog("b", [(12, ())])]) == 0
