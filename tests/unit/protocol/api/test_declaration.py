"""Calling a declared operation gives the request as it goes on the wire."""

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
    """Change a thing."""


def sent(body: Change) -> object:
    return json.loads(change_thing("a", body=body).encode_body().reveal())


def test_names_are_quoted_and_defaults_are_not_sent() -> None:
    assert change_thing("a?b", body=Change(), keep=True, n=None).target == "/v1/things/a%3Fb"
    request = change_thing("a", body=Change(), label=["x=1", "y&"], keep=False, n=0)
    assert request.target == "/v1/things/a?label=x%3D1&label=y%26&keep=false&n=0"


@pytest.mark.parametrize("name", ["", "a/b", "\udcff"])
def test_no_name_selects_another_route(name: str) -> None:
    with pytest.raises(InvalidName):
        change_thing(name, body=Change())


def test_only_the_fields_that_were_passed_are_sent() -> None:
    assert sent(Change(limit=UNSET)) == {}
    body = Change(limit=None, global_=False, inner=[Inner(key=b"\xff")])
    assert sent(body) == {"limit": None, "global": False, "inner": [{"key": "/w=="}]}


def test_text_that_is_not_utf_8_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="UTF-8"):
        _ = change_thing("a", body=Change(), label=["\udcff"]).target


def test_body_does_not_show_its_fields() -> None:
    assert "canary" not in f"{Inner(key=b'canary')} {Inner(key=b'canary')!r}"
