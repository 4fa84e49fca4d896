"""Tests the detection of a manager that runs a background job without having been elected."""

from collections.abc import Sequence

from tests.search.faults.duties import (
    AUDIT_RECORD,
    DUTY,
    check_duties,
    count_elections,
    filter_record_changes,
)
from tests.search.faults.entitlements import Event

NAMES = {"i1": "m1", "i2": "m2"}


def elect(revision: int, manager_id: str) -> Event:
    body = {"holder": manager_id} if manager_id else None
    return (revision, 0.0, [(DUTY, DUTY, body)])


def run_duty(revision: int, manager_id: str) -> Event:
    body = {"manager_id": manager_id, "actions": ["rollout.update"]}
    return (revision, 0.0, [(AUDIT_RECORD, f"audit/{manager_id}/1", body)])


def check_events(events: Sequence[Event]) -> list[str]:
    return list(check_duties(events, NAMES))


def test_checker_accepts_background_jobs_run_by_the_elected_manager() -> None:
    events = [elect(1, "i1"), run_duty(2, "i1"), elect(3, ""), elect(4, "i2"), run_duty(5, "i2")]
    assert check_events(events) == []
    assert count_elections(events) == 2


def test_checker_reports_a_manager_that_runs_background_jobs_after_losing_leadership() -> None:
    (fault,) = check_events([elect(1, "i1"), elect(3, ""), elect(4, "i2"), run_duty(5, "i1")])
    assert "m1 did rollout.update, and m2 held the duty" in fault


def test_checker_reports_a_background_job_that_runs_while_no_manager_is_elected() -> None:
    (fault,) = check_events(
        [elect(1, "i1"), elect(3, ""), run_duty(4, "i1"), elect(5, "i1"), run_duty(6, "i1")]
    )
    assert fault == "revision 4: m1 did rollout.update, and nobody held the duty"


def test_filter_record_changes_drops_election_events() -> None:
    node = ("node", "n", {"id": "n"})
    both: Event = (7, 1.0, [node, (DUTY, DUTY, None)])
    assert filter_record_changes([both, elect(8, "i1")]) == [(7, 1.0, [node]), (8, 0.0, [])]
