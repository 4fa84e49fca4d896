"""The `filters` that Docker's clients send."""

import pytest

from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.protocol.errors import InvalidRequest


@pytest.mark.parametrize("sent", ['{"name":["db"]}', '{"name":{"db":true}}'])
def test_both_forms_are_read(sent):
    wanted = Filters(sent, ["name"])
    assert wanted.begins("name", "db-password")
    assert not wanted.begins("name", "other")
    assert not wanted.matches("name", "db-password")
    assert wanted.of("label") == ()


def test_no_filter_takes_everything():
    assert Filters("", []).begins("name", "any")
    assert Filters("{}", []).matches("name", "any")


@pytest.mark.parametrize("sent", ["[", "[]", '{"name":1}', '{"names":["x"]}', "[" * 5_000])
def test_others_are_refused(sent):
    with pytest.raises(InvalidRequest):
        Filters(sent, ["name"])
