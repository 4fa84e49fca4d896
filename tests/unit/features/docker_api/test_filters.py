"""Tests the parsing of the `filters` query parameter that Docker's clients send."""

import pytest

from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.protocol.errors import InvalidRequest


@pytest.mark.parametrize("sent", ['{"name":["db"]}', '{"name":{"db":true}}'])
def test_filter_values_are_read_from_a_list_or_a_map(sent):
    wanted = Filters(sent, ["name"])
    assert wanted.begins("name", "db-password")
    assert not wanted.begins("name", "other")
    assert not wanted.matches("name", "db-password")
    assert wanted.of("label") == ()


def test_empty_filter_matches_every_name():
    assert Filters("", []).begins("name", "any")
    assert Filters("{}", []).matches("name", "any")


@pytest.mark.parametrize("sent", ["[", "[]", '{"name":1}', '{"names":["x"]}', "[" * 5_000])
def test_malformed_or_unknown_filter_is_refused(sent):
    with pytest.raises(InvalidRequest):
        Filters(sent, ["name"])
