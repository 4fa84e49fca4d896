"""Tests that the check of isolation between teams reports only forbidden changes of files."""

import pytest

from tests.search.stories.model import Service
from tests.search.stories.observations import observe
from tests.search.stories.stage import build_initial_model
from tests.search.stories.team_promises import check_foreign_files

GUEST = ("n1", "guest-red", "cache")
SHARED = ("n1", "batch", "cache")


def is_violation(model, before, after):
    """Return whether `check_foreign_files` reports a violation when "bob" changes files.

    Bob is a member of team red. `before` and `after` give the contents of the affected files.
    """
    if model.turn is None:
        model.begin_turn("bob", observe(files=before).files)
    return bool([*check_foreign_files(model, observe(files=after))])


@pytest.fixture
def model():
    model = build_initial_model(0.0)
    model.services["pay"].nodes = ("n1",)
    model.services["batch"] = Service("blue", ("n1",), {"cache": None})
    return model


@pytest.mark.parametrize("content", ["other", None])
def test_model_forbids_changing_a_secret_file_of_another_team_without_permission(model, content):
    after = {("n1", "web", "api-key"): content}
    assert is_violation(model, {}, after)
    model.grants["red", "blue"] = "control"
    assert not is_violation(model, {}, after)


def test_model_forbids_delivering_a_secret_to_a_node_reserved_for_another_team(model):
    assert not is_violation(model, {}, {GUEST: "x"})
    model.nodes["n1"].reserved_for = "blue"
    assert is_violation(model, {}, {GUEST: "x"})


def test_secret_delivered_to_a_node_from_which_it_is_banned_is_a_violation(model):
    after = {("n3", "guest-red", "api-key"): "x"}
    assert not is_violation(model, {}, after)
    model.secrets["api-key"].kept_off = "n3"
    assert is_violation(model, {}, after)


def test_model_lets_a_team_remove_a_shared_secret_from_a_node_only_by_banning_it_there(model):
    assert not is_violation(model, {SHARED: "old"}, {SHARED: "new"})
    assert is_violation(model, {SHARED: "old"}, {})
    model.secrets["cache"].kept_off = "n1"
    assert not is_violation(model, {SHARED: "old"}, {})
