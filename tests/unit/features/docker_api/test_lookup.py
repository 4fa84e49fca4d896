"""Tests how the Docker API finds an object by id, name or id prefix."""

import pytest

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.features.docker_api import lookup
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.unit.api.fixtures import lab, stores

__all__ = ["lab", "stores"]  # fixtures

NAMES = {"abcdef": "db", "abcdeg": "abcdef", "bcdefg": "other", "cdefgh": "bcdef"}


@pytest.mark.parametrize(
    ("text", "found"),
    [("abcdef", "abcdef"), ("bcdef", "cdefgh"), ("cdefg", "cdefgh"), ("cdef", None), ("", None)],
)
def test_lookup_prefers_a_full_id_then_a_name_then_an_id_prefix(text, found):
    assert lookup.only_match(text, NAMES) == found


def test_ambiguous_id_prefix_is_refused():
    with pytest.raises(InvalidRequest, match="ambiguous"):
        lookup.only_match("abcde", NAMES)


async def finds_foreign_secret(lab, labels):
    await lab.request("POST", "/v1/secrets?name=blues&label=team=blue", b"v")
    view = lab.store.view
    deployer = Principal(name="dev", identity=None, role=Role.DEPLOYER, labels=labels)
    return (
        lookup.name_of(deployer, view.secrets, view.secret_by_name("blues").record.id[:8])
        == "blues"
    )


@pytest.mark.control("T-167", without="cluster/features/docker_api/lookup.py::_names_by_id")
async def test_id_prefix_matches_only_objects_that_the_caller_may_see(lab, monkeypatch):
    assert await finds_foreign_secret(lab, {"team": "blue"})
    assert not await finds_foreign_secret(lab, {"team": "red"})
    monkeypatch.setattr(lookup, "in_reach", lambda *_: True)
    assert await finds_foreign_secret(lab, {"team": "red"})
