"""Tests that the check of isolation between teams reports only forbidden changes of files."""

import pytest

from tests.search.stories.model import Service
from tests.search.stories.observations import observation
from tests.search.stories.stage import initial_model
from tests.search.stories.team_promises import check_foreign_files

GUEST = ("n1", "guest-red", "cache")
SHARED = ("n1", "batch", "cache")


def changed(model, before, after):
    """Return whether `check_foreign_files` reports a violation when "bob" changes files.

    Bob is a member of team red. `before` and `after` give the contents of the affected files.
    """
    if model.turn is None:
        model.begin_turn("bob", observation(files=before).files)
    return bool([*check_foreign_files(model, observation(files=after))])


@pytest.fixture
def model():
    model = initial_model(0.0)
    model.services["pay"].nodes = ("n1",)
    model.services["batch"] = Service("blue", ("n1",), {"cache": None})
    return model


@pytest.mark.parametrize("content", ["other", None])
def test_a_file_of_the_other_team_is_neither_changed_nor_removed_without_control(model, content):
    after = {("n1", "web", "api-key"): content}
    assert changed(model, {}, after)
    model.grants["red", "blue"] = "control"
    assert not changed(model, {}, after)


def test_a_reserved_node_gets_no_file_of_the_other_team(model):
    assert not changed(model, {}, {GUEST: "x"})
    model.nodes["n1"].reserved_for = "blue"
    assert changed(model, {}, {GUEST: "x"})


def test_a_confined_secret_is_not_brought_to_an_excluded_node(model):
    after = {("n3", "guest-red", "api-key"): "x"}
    assert not changed(model, {}, after)
    model.secrets["api-key"].kept_off = "n3"
    assert changed(model, {}, after)


def test_the_owner_of_a_shared_secret_rotates_it_and_removes_it_only_by_confinement(model):
    assert not changed(model, {SHARED: "old"}, {SHARED: "new"})
    assert changed(model, {SHARED: "old"}, {})
    model.secrets["cache"].kept_off = "n1"
    assert not changed(model, {SHARED: "old"}, {})
