"""A response of an older or newer manager is usable; a malformed field gives a clear error."""

import json
from typing import Literal, NotRequired, TypedDict

import pytest

from strongroom.cluster.protocol.api.checked import checked_response
from strongroom.cluster.protocol.errors import MalformedMessage


class Row(TypedDict):
    state: Literal["up", "down"]
    load: float


class Table(TypedDict):
    rows: list[Row]
    first: Row | None
    labels: dict[str, str]
    count: NotRequired[int]


def test_response_keeps_unknown_fields_and_values_from_a_newer_manager() -> None:
    sent = {"rows": [{"state": "new", "load": 1, "more": [1]}], "first": None, "more": {}}
    table = checked_response(sent, Table)
    assert table["rows"][0]["state"] == "new"
    assert table["rows"][0]["load"] == 1
    assert json.dumps(table) == json.dumps(sent)


def test_missing_response_field_raises_on_indexing_but_not_on_get() -> None:
    table = checked_response({"rows": []}, Table)
    assert table["rows"] == []
    assert table.get("labels") is None
    assert table.get("count", 7) == 7
    with pytest.raises(MalformedMessage, match="no valid field labels; check that the versions"):
        table["labels"]


@pytest.mark.parametrize(
    ("sent", "read", "field"),
    [
        ({"rows": None}, lambda table: table["rows"], "rows"),
        ({"rows": [1]}, lambda table: table["rows"], "rows"),
        ({"rows": [{"state": 1}]}, lambda table: table["rows"][0]["state"], "state"),
        ({"first": {}}, lambda table: table["first"]["load"], "load"),
        ({"first": []}, lambda table: table.get("first"), "first"),
        ({"labels": {"a": 1}}, lambda table: table["labels"], "labels"),
        ({"count": "1"}, lambda table: table.get("count"), "count"),
    ],
)
def test_response_field_of_the_wrong_type_is_named_in_the_error(sent, read, field: str) -> None:
    with pytest.raises(MalformedMessage, match=f"no valid field {field};"):
        read(checked_response(sent, Table))
