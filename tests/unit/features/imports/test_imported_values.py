"""Tests the requests with which a command compares and stores imported values."""

from base64 import b64decode

import pytest

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.features.imports import imported_values
from strongroom.cluster.features.imports.imported_values import ImportedValues, Value
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT

COMPARISONS = "/v1/imports/comparisons"
VALUE = Value("db", SecretBytes(b"hunter2"))


def answer_same(request):
    names = [entry["name"] for entry in request.json["secrets"]]
    results = [{"name": name, "verdict": "same"} for name in names]
    return 200, {"same": names, "request_ids": {}, "secrets": results}


@pytest.fixture
def values(manager, files, context):
    manager.on("GET /v1/status", (200, {"format": NEWEST_FORMAT, "manager": "m1"}))
    manager.on(f"POST {COMPARISONS}", answer_same)
    return ImportedValues(Connection(files, context, Clock(), Entropy()))


def list_comparisons(manager):
    return [request for request in manager.requests if request.path == COMPARISONS]


@pytest.mark.threat("T-79")
@pytest.mark.control("T-79", without="cluster/features/imports/imported_values.py::_nonce")
def test_request_cannot_be_rebuilt_from_a_guess_of_its_value(values, manager, monkeypatch):
    """A manager reveals whether a repeated request id comes with the original body."""

    def is_predictable():
        for _ in range(2):
            values.compare([VALUE], remember=False)
        first, second = list_comparisons(manager)[-2:]
        return first.body == second.body

    assert not is_predictable()
    monkeypatch.setattr(imported_values, "_nonce", lambda: b"")
    assert is_predictable()


def test_comparisons_are_split_by_number_and_by_size(values, manager):
    small = [Value(f"small-{number}", VALUE.value) for number in range(51)]
    large = [Value(f"large-{number}", SecretBytes(bytes(100_000))) for number in range(2)]
    assert len(values.compare([*small, *large], remember=True)) == 53
    assert [len(request.json["secrets"]) for request in list_comparisons(manager)] == [50, 2, 1]


def test_line_is_sent_with_what_was_dropped_from_it(values, manager):
    values.compare([VALUE._replace(as_read=SecretBytes(b"hunter2\r\n"))], remember=False)
    (entry,) = list_comparisons(manager)[0].json["secrets"]
    assert (b64decode(entry["value"]), entry["dropped"]) == (b"hunter2", ["cr", "lf"])


def test_manager_of_an_earlier_release_is_sent_no_value(values, manager):
    manager.on("GET /v1/status", (200, {"format": NEWEST_FORMAT - 1, "manager": "m1"}))
    with pytest.raises(Conflict):
        values.compare([VALUE], remember=True)
    with pytest.raises(Conflict):
        list(values.store([VALUE]))
    assert {request.method for request in manager.requests} == {"GET"}
