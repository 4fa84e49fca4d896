"""Canned responses about the service `web`, for tests of `strongroom service`."""

from typing import Any

from tests.unit.cli.canned import Canned

CHANGED = {"id": "s", "name": "web", "spec_number": 2, "rollout": "r1"}
DONE = {
    "state": "finished",
    "step": 0,
    "done": True,
    "reached": 1,
    "total": 1,
    "nodes_reached": 1,
    "nodes": 1,
    "elapsed_s": 1.25,
    "targets": [],
}
SPEC: dict[str, Any] = {
    "references": [
        {
            "source": "db",
            "target": "db",
            "uid": None,
            "gid": None,
            "mode": "0440",
            "version": "primary",
            "on_lease_loss": "keep",
        },
        {"source": "key", "target": "key.pem", "mode": "0400", "version": 2},
    ],
    "constraints": ["node.labels.zone==a"],
    "placement_prefs": [],
    "replicas": 2,
    "global": False,
    "uid": 1000,
    "gid": 1000,
    "labels": {"team": "red"},
    "on_change": {"signal": "HUP", "command": [], "timeout_s": 10.0},
}
SERVICE = {"id": "s", "name": "web", "spec": SPEC, "previous_spec": None, "spec_number": 1}


def stub_service(manager: Canned) -> None:
    manager.on("POST /v1/services", (201, CHANGED))
    manager.on("GET /v1/services/web", (200, SERVICE))
    manager.on("POST /v1/services/web/preview", (200, {}))
    manager.on("PUT /v1/services/web", (200, CHANGED))
    manager.on("POST /v1/services/web/rollback", (200, CHANGED))
    manager.on("GET /v1/rollouts/r1", (200, DONE))
