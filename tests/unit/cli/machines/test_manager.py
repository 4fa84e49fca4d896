"""Tests `strongroom manager rm` when etcd is slow to remove the manager from its cluster."""

from strongroom.cluster.client import connection
from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

REMOVING = {"id": "m3-id", "name": "m3", "state": "removing", "managers_left": 3}
DISK = "the disk of m3 still has the store"
STAYS = {"id": "m1-id", "name": "m1", "api_address": "127.0.0.1:1"}


def test_manager_rm_polls_until_the_manager_is_no_longer_listed(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("DELETE /v1/managers/m3", (200, REMOVING))
    lists = [
        {"managers": [STAYS, {**STAYS, "id": "m3-id", "state": "removing"}]},
        {"managers": [STAYS]},
    ]
    manager.on("GET /v1/managers", *((200, listing) for listing in lists))
    done = run("manager", "rm", "m3")
    assert done.code == 0
    assert done.out == "manager m3 removed\n"
    (warning,) = done.err.splitlines()
    assert DISK in warning
    assert [request.path for request in manager.requests].count("/v1/managers") == 2


def test_manager_rm_reports_an_unknown_outcome_if_no_manager_answers_afterwards(
    run: Run, manager: Canned, context: Context, monkeypatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0)
    manager.on("DELETE /v1/managers/m3", (200, REMOVING))
    manager.on("GET /v1/managers", (503, {"error": {"code": "unavailable", "message": "stopping"}}))
    done = run("manager", "rm", "m3", "--timeout", "0s")
    assert done.code == 4
    assert "manager m3 is not removed yet, or its removal cannot be confirmed" in done.err
