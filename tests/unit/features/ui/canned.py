"""Canned manager responses for the tests of the web UI."""

from typing import Any

HOSTILE = "<script>alert(1)</script>\"'><img src=x onerror=alert(1)>\u202e\x1b[31m{{ 7*7 }}`<b>`"
STATUS = {
    "managers": [{"name": "m1", "state": "ready", "api_address": "127.0.0.1:1"}],
    "nodes": {"ready": 2, "down": 1},
    "secrets": 3,
    "services": 2,
    "findings": [
        {"level": "weak", "why": "two managers tolerate no failure; run `strongroom token ls`"},
        {"level": "unhealthy", "why": "nodes down: 1; see `strongroom node ls`"},
    ],
}


def format_hour(hour: int) -> str:
    return f"2026-01-01T{hour:02}:00:00.000Z"


VERSION = {
    "number": 1,
    "state": "retired",
    "size": 1,
    "created_at": format_hour(1),
    "created_by": "spiffe://t/operator/ada",
    "retire_at": None,
    "expires_at": None,
    "value": "kept",
}


SECRET: dict[str, Any] = {
    "name": "db",
    "labels": {"team": "red"},
    "must_rotate": "",
    "versions": [
        VERSION,
        {**VERSION, "number": 2, "state": "primary", "created_at": format_hour(4)},
    ],
    "expires_at": None,
    "schedule": None,
    "rotation": None,
    "used_by": ["web"],
    "used_by_others": 2,
}
