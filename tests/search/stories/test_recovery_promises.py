"""Tests the checks that apply after a restore.

They must reject a cluster that changes files or passwords before the operator has admitted the
nodes and dealt with the lost versions.
"""

from dataclasses import replace

import pytest

from tests.search.stories.model import HOUR
from tests.search.stories.observations import advance_model, kinds, observation
from tests.search.stories.recovery import HeldFile, Recovery
from tests.search.stories.stage import initial_model

N1, N2 = ("n1", "web", "db"), ("n2", "web", "db")
LOST = frozenset({(*N1, 2), (*N2, 2)})


@pytest.fixture
def model():
    """A model just after a restore, in which node n1 has not been admitted yet.

    The nodes have version 2 of the secret `db`, which is missing from the backup.
    """
    model = advance_model(initial_model(0.0), observation())
    files = {
        place: HeldFile(content, place[2], 1 + (place[2] == "db"), is_lost=place[2] == "db")
        for place, content in waiting().files.items()
    }
    model.secrets["db"].add_unmanaged("newer")
    model.recovery = Recovery(files, {"n1"}, set(), {"db": frozenset({"first-db", "newer"})})
    return model


def waiting(files=None, **changes):
    defaults = {"logins": ["first-db", "newer"], "lost": LOST, "ready_nodes": 2}
    return observation(files={N1: "newer", N2: "newer"} | (files or {}), **defaults | changes)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, set()),
        ({"now": 4 * HOUR, "mounted": {N1: 1, N2: 2}}, set()),
        ({"files": {N1: "first-db"}}, {"changed-before-admission"}),
        ({"files": {("n1", "pay", "api-key"): None}}, {"changed-before-admission"}),
        ({"files": {N2: "first-db"}}, {"lost-value-destroyed"}),
        ({"files": {N2: None}}, {"lost-value-destroyed"}),
        ({"placed": ("n2",)}, {"task-moved"}),
        ({"lost": LOST - {(*N1, 2)}}, {"lost-value-not-listed"}),
        ({"lost": LOST | {("n2", "shop", "cache", 1)}}, {"false-loss"}),
        ({"mounted": {N2: 1}}, {"wrong-version-reported"}),
        ({"mounted": {N2: 3}}, {"wrong-version-reported"}),
        ({"logins": ["first-db"]}, {"revoked-before-decision"}),
        ({"ready_nodes": 3}, {"node-not-ready"}),
    ],
)
def test_nothing_changes_before_the_operator_decides(model, changes, expected):
    assert kinds(model, waiting(**changes)) == expected


def test_no_schedule_runs_while_a_node_is_awaited(model):
    seen = waiting(now=4 * HOUR, db=("first-db", "scheduled"))
    assert "wrong-primary" in kinds(model, seen)


@pytest.mark.parametrize("has_begun", [True, False])
def test_a_scheduled_rotation_may_end_after_the_observation_that_saw_it_begin(model, has_begun):
    """A rotation may begin in one observation, and show its new version only in the next."""
    model.recovery.awaited.clear()
    now, later = 4 * HOUR, 7 * HOUR
    model = model.follow(waiting(now=now, report={"next_at": later, "is_busy": has_begun}))
    ended = waiting(now=now, db=("first-db", "scheduled"), report={"next_at": later})
    assert ("wrong-primary" not in kinds(model, ended)) == has_begun


def test_a_node_that_cannot_connect_has_reported_nothing(model):
    model.recovery.distrusting.add("n1")
    assert kinds(model, waiting(lost=frozenset({(*N2, 2)}))) == set()


def test_the_last_decision_ends_the_recovery(model):
    model.recovery.awaited.clear()
    model.recovery.decided |= {N1, N2}
    done = observation(logins=["first-db", "newer"])
    assert kinds(model, replace(done, files=waiting().files)) == {"wrong-file"}
    assert kinds(model, replace(done, lost=LOST)) == {"false-loss"}
    assert advance_model(model, done).recovery is None
