"""A waiting command reports an outage of the managers once, and then finishes normally."""

import pytest

from strongroom.cluster.cli.machines import ca, key
from strongroom.cluster.cli.machines import manager as manager_command
from strongroom.cluster.client import connection
from tests.unit.cli.canned_services import DONE

AWAY = 503, {"code": "no_quorum", "message": "no majority", "retryable": True}
ROTATION = {"operation": "o1", "step": "retire", "settled": True, "version": 2}
STARTED = {"name": "db", "operation": "o1", "requested_operation": "o1", "requested_at": "now"}
BACKLOG = {"revocations": [], "revoked": [], "other_passwords": []}
WAITS = {
    # command: its change with the response, and its poll with the last response
    "secret rotate db": (
        ("POST /v1/secrets/db/versions", {"name": "db", "version": 2, "rollout": "r1"}),
        ("GET /v1/rollouts/r1", {**DONE, "id": "r1"}),
    ),
    "secret rotate db --generate": (
        ("POST /v1/secrets/db/rotation", STARTED),
        ("GET /v1/secrets/db/rotation", {"rotation": ROTATION, **BACKLOG}),
    ),
    "ca rotate workload": (
        ("POST /v1/authorities/workload/rotate", {"id": "w2", "role": "workload", "started": True}),
        ("GET /v1/authorities", {"authorities": [{"id": "w2", "step": None}]}),
    ),
    "key rotate --root": (
        ("POST /v1/keys/root/rotate", {"started": True, "step": 1}),
        ("GET /v1/keys/root", {"step": None, "unlock_keys": [], "recovery_keys": []}),
    ),
    "manager rm m3": (
        ("DELETE /v1/managers/m3", {"id": "m3", "name": "m3", "managers_left": 3}),
        ("GET /v1/managers", {"managers": []}),
    ),
    "node evict n1": (
        (
            "POST /v1/nodes/n1/evict",
            {"id": "n1", "name": "n1", "rotating": 0, "must_rotate": 0, "secrets": []},
        ),
        ("GET /v1/nodes/n1/exposure", {"held": 0, "live": 0, "receipts": []}),
    ),
}


@pytest.mark.parametrize("command", WAITS)
def test_waiting_command_reports_a_manager_outage_once(run, manager, context, monkeypatch, command):
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0)
    monkeypatch.setattr(connection, "PAUSE_S", 0)
    monkeypatch.setattr("strongroom.cluster.cli.delivery.exposure.WIPE_S", 60)
    for module in (ca, key, manager_command):
        monkeypatch.setattr(module, "POLL_S", 0)
    (change, started), (poll, finished) = WAITS[command]
    manager.on(change, (200, started))
    manager.on(poll, *[AWAY] * 4, (200, finished))  # each poll tries twice
    disturbed, calm = (run(*command.split(), stdin=b"value") for _ in range(2))
    assert disturbed.code == 0
    assert disturbed.out == calm.out
    lost, back, *rest = disturbed.err.splitlines()
    assert "no manager answers" in lost
    assert "answers again" in back
    assert rest == calm.err.splitlines()
