"""Tests how a call to a declared API operation is encoded as an HTTP request."""

import json
from collections.abc import Sequence
from typing import TypedDict

import pytest

from strongroom.cluster.protocol.api.declaration import UNSET, Body, Unset, operation
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest


class Inner(Body):
    key: bytes


class Change(Body):
    inner: Sequence[Inner] = ()
    limit: int | Unset | None = UNSET
    global_: bool = False


class Done(TypedDict):
    name: str


@operation("PATCH", "/v1/things/{name}")
def change_thing(
    name: str, *, body: Change, label: Sequence[str] = (), keep: bool = True, n: int | None = None
) -> Done:
    """Declare a sample API operation with a path parameter, a body and query parameters."""


def encode_as_json(body: Change) -> object:
    return json.loads(change_thing("a", body=body).encode_body().reveal())


def test_request_url_escapes_names_and_omits_default_parameters() -> None:
    assert change_thing("a?b", body=Change(), keep=True, n=None).target == "/v1/things/a%3Fb"
    request = change_thing("a", body=Change(), label=["x=1", "y&"], keep=False, n=0)
    assert request.target == "/v1/things/a?label=x%3D1&label=y%26&keep=false&n=0"


@pytest.mark.parametrize("name", ["", "a/b", "\udcff"])
def test_name_that_is_not_a_valid_path_segment_is_refused(name: str) -> None:
    with pytest.raises(InvalidName):
        change_thing(name, body=Change())


def test_request_body_contains_only_explicitly_passed_fields() -> None:
    assert encode_as_json(Change(limit=UNSET)) == {}
    body = Change(limit=None, global_=False, inner=[Inner(key=b"\xff")])
    assert encode_as_json(body) == {"limit": None, "global": False, "inner": [{"key": "/w=="}]}


def test_query_parameter_that_is_not_utf_8_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="UTF-8"):
        _ = change_thing("a", body=Change(), label=["\udcff"]).target


def test_str_and_repr_of_a_request_body_hide_field_values() -> None:
    assert "canary" not in f"{Inner(key=b'canary')} {Inner(key=b'canary')!r}"
