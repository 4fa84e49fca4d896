"""Tests that each check in `outage_promises.py` accepts correct and detects faulty behaviour."""

import pytest

from tests.search.stories.model import Service
from tests.search.stories.observations import advance_model, find_kinds, observe
from tests.search.stories.outages import Fault
from tests.search.stories.stage import build_initial_model

TILL = ("n3", "till", "cache")
M1_DOWN, N3_DOWN = ("manager m1 is down or locked",), ("nodes down: 1 (n3)",)


@pytest.fixture
def model():
    return advance_model(build_initial_model(0.0), observe())


def isolate_node(model, node, seen):
    files = {place: content for place, content in seen.files.items() if place[0] == node}
    model.outages.nodes[node] = Fault("isolated", 0.0, files)


@pytest.mark.parametrize(
    ("at_s", "seen", "expected"),
    [
        (9, {"listing_managers": {"m1"}, "sessions": {"n1": "m1"}}, set()),
        (12, {"listing_managers": {"m1"}}, {"stale-read"}),
        (16, {"sessions": {"n1": "m1"}}, {"no-failover"}),
        (16, {"interrupted": {("n1", "web", "db")}}, {"file-interrupted"}),
        (61, {}, {"outage-not-reported"}),
        (61, {"findings": M1_DOWN}, set()),
    ],
)
def test_model_allows_a_manager_limited_time_to_react_to_a_network_partition(
    model, at_s, seen, expected
):
    model.outages.managers["m1"] = Fault("cut", 0.0)
    assert find_kinds(model, observe(monotonic_s=at_s, **seen)) == expected


@pytest.mark.parametrize(
    ("at_s", "seen", "expected"),
    [
        (29, {"files": {TILL: "first-cache"}}, set()),
        (32, {"files": {TILL: "first-cache"}}, {"lease-outlived"}),
        (32, {"files": {("n3", "shop", "cache"): None}}, {"wrong-file"}),
        (61, {}, {"absent-node-ready"}),
        (61, {"findings": N3_DOWN}, set()),
    ],
)
def test_disconnected_node_may_wipe_only_secret_files_that_have_a_lease(
    model, at_s, seen, expected
):
    model.services["till"] = Service("red", ("n3",), {"cache": None}, lease_s=30.0)
    isolate_node(model, "n3", observe(files={TILL: "first-cache"}))
    assert find_kinds(model, observe(monotonic_s=at_s, ready_nodes=2, **seen)) == expected


def test_task_left_on_a_down_node_is_a_violation(model):
    isolate_node(model, "n1", observe())
    seen = observe(monotonic_s=61, ready_nodes=2, findings=("nodes down: 1 (n1)",))
    assert find_kinds(model, seen) == {"task-not-moved"}


@pytest.mark.parametrize("findings", [M1_DOWN, N3_DOWN])
def test_status_warning_about_an_outage_that_has_ended_is_a_violation(model, findings):
    assert find_kinds(model, observe(findings=findings)) == {"false-alarm"}


@pytest.mark.parametrize(("overlap", "expected"), [(None, {"revoked-before-delivery"}), (0, set())])
def test_only_urgent_rotation_may_revoke_password_before_new_value_is_delivered(
    model, overlap, expected
):
    before = observe()
    for node in ("n1", "n2"):
        isolate_node(model, node, before)
        model.outages.nodes[node].released.update(before.files)
    model.secrets["db"].overlap_s = None
    model.secrets["db"].requests.append(overlap)
    seen = observe(db=("first-db", "new"), logins=["new"], files=before.files, ready_nodes=1)
    assert find_kinds(model, seen) == expected

    model.nodes["n3"].had.add(("db", 2))  # a task had the new version, and has lost it
    assert find_kinds(model, seen) == set()


@pytest.mark.parametrize(
    ("overlap", "is_drained", "logins", "expected"),
    [
        (None, False, ["first-db", "new"], set()),
        (None, False, ["new"], {"holder-locked-out"}),
        (None, True, ["first-db", "new"], {"not-revoked"}),
        (None, True, ["new"], set()),
        (0, False, ["new"], set()),
    ],
)
def test_routine_revocation_must_wait_for_a_node_that_is_away(
    model, overlap, is_drained, logins, expected
):
    isolate_node(model, "n2", observe())
    model.nodes["n2"].drained = is_drained
    model.secrets["db"].overlap_s = None
    model.secrets["db"].requests.append(overlap)
    files = {("n2", "web", "db"): "first-db"}
    seen = observe(db=("first-db", "new"), logins=logins, files=files, ready_nodes=2)
    assert find_kinds(model, seen) == expected
