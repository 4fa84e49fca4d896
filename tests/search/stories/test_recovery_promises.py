"""Tests the checks that apply after a backup is restored.

The checks must fail if files or passwords change too early. The operator must first run `node
admit`, and replace or discard the secret versions that the backup lacks.
"""

from dataclasses import replace

import pytest

from tests.search.stories.model import HOUR
from tests.search.stories.observations import advance_model, find_kinds, observe
from tests.search.stories.recovery import HeldFile, Recovery
from tests.search.stories.stage import build_initial_model

N1, N2 = ("n1", "web", "db"), ("n2", "web", "db")
LOST = frozenset({(*N1, 2), (*N2, 2)})


@pytest.fixture
def model():
    """A model of a cluster just after a restore, in which node n1 still awaits `node admit`.

    The nodes have version 2 of the secret `db`, which is missing from the backup.
    """
    model = advance_model(build_initial_model(0.0), observe())
    files = {
        place: HeldFile(content, place[2], 1 + (place[2] == "db"), is_lost=place[2] == "db")
        for place, content in observe_restored().files.items()
    }
    model.secrets["db"].add_unmanaged("newer")
    model.recovery = Recovery(files, {"n1"}, set(), {"db": frozenset({"first-db", "newer"})})
    return model


def observe_restored(files=None, **changes):
    defaults = {"logins": ["first-db", "newer"], "lost": LOST, "ready_nodes": 2}
    return observe(files={N1: "newer", N2: "newer"} | (files or {}), **defaults | changes)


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
def test_model_detects_a_cluster_that_misbehaves_after_a_backup_is_restored(
    model, changes, expected
):
    assert find_kinds(model, observe_restored(**changes)) == expected


def test_model_forbids_scheduled_rotation_until_all_nodes_rejoin_a_restored_cluster(model):
    seen = observe_restored(now=4 * HOUR, db=("first-db", "scheduled"))
    assert "wrong-primary" in find_kinds(model, seen)


@pytest.mark.parametrize("has_begun", [True, False])
def test_model_accepts_a_new_secret_version_if_the_rotation_was_seen_starting(model, has_begun):
    """The test polls the cluster, so it may see a scheduled rotation start in one poll, and see the
    resulting secret version only in the next.
    """
    model.recovery.awaited.clear()
    now, later = 4 * HOUR, 7 * HOUR
    model = model.follow(observe_restored(now=now, report={"next_at": later, "is_busy": has_begun}))
    ended = observe_restored(now=now, db=("first-db", "scheduled"), report={"next_at": later})
    assert ("wrong-primary" not in find_kinds(model, ended)) == has_begun


def test_model_does_not_expect_a_restored_cluster_to_know_what_a_disconnected_node_has(model):
    """The cluster learns of secret versions newer than its backup from nodes that connect."""
    model.recovery.distrusting.add("n1")
    assert find_kinds(model, observe_restored(lost=frozenset({(*N2, 2)}))) == set()


def test_model_ends_recovery_once_secrets_newer_than_the_backup_are_replaced_or_discarded(model):
    model.recovery.awaited.clear()
    model.recovery.decided |= {N1, N2}
    done = observe(logins=["first-db", "newer"])
    assert find_kinds(model, replace(done, files=observe_restored().files)) == {"wrong-file"}
    assert find_kinds(model, replace(done, lost=LOST)) == {"false-loss"}
    assert advance_model(model, done).recovery is None
