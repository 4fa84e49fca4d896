"""Tests `secret where`, `node exposure` and `node evict` against canned responses."""

import sys
from typing import Any

import pytest

from strongroom.cluster.cli.delivery import exposure
from strongroom.cluster.client.context_files import Context
from strongroom.cluster.protocol.https_client import RESPONSE_LIMIT
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

ROW = {
    "secret": "db",
    "secret_id": "s" * 26,
    "version": 2,
    "version_state": "primary",
    "live": True,
    "node": "n1",
    "node_id": "n" * 26,
    "node_state": "ready",
    "service": "web",
    "service_gone": False,
    "since": "2026-01-01T00:00:00.000Z",
    "issued_at": "2026-01-01T00:00:00.000Z",
    "acked_at": "2026-01-01T00:00:01.000Z",
    "dropped_at": None,
    "held": True,
}
WHERE: dict[str, Any] = {
    "id": "s" * 26,
    "name": "db",
    "removed": False,
    "must_rotate": "",
    "versions": [],
    "receipts": [ROW, {**ROW, "version": 1, "version_state": "retired", "node": "n2"}],
    "left_out": 0,
}
EXPOSURE: dict[str, Any] = {
    "id": "n" * 26,
    "name": "n1",
    "state": "evicted",
    "evicted_at": "2026-01-02T00:00:00.000Z",
    "versions": 1,
    "live": 1,
    "held": 0,
    "same_name": [],
    "secrets": [],
    "receipts": [ROW],
}
EVICTED: dict[str, Any] = {
    "id": "n" * 26,
    "name": "n1",
    "state": "evicted",
    "operation": "o" * 26,
    "held": 1,
    "rotating": 0,
    "must_rotate": 1,
    "settled": 0,
    "secrets": [{"secret": "db", "versions": [2], "outcome": "must be rotated", "detail": "do it"}],
}


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exposure, "WIPE_S", 0.0)


def test_secret_where_sends_the_version_filter(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets/db/where", (200, {**WHERE, "receipts": []}))
    done = run("secret", "where", "db", "--version", "2")
    assert (
        manager.get_only_request().path
        == f"/v1/secrets/db/where?version=2&max_bytes={RESPONSE_LIMIT}"
    )
    assert (done.code, done.err) == (0, "")
    assert run("secret", "where", "db", "--version", "0").code == 2


def test_secret_where_warns_of_rows_that_did_not_fit_into_the_response(run, manager, context):
    manager.on("GET /v1/secrets/db/where", (200, {**WHERE, "left_out": 7}))
    err = run("secret", "where", "db").err
    assert "7 older rows are not shown; select a version with --version N" in err


def test_node_exposure_on_a_terminal_labels_counts_as_versions_or_files(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager.on("GET /v1/nodes/n1/exposure", (200, {**EXPOSURE, "held": 3}))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    output = run("node", "exposure", "n1").out
    assert "1 version, 1 in use\nstill holds  3 files by its own report\n" in output
    for held, text in ((3, "at least 3 files\n"), (0, "unknown: ")):
        restored = {**EXPOSURE, "held": held, "incomplete": True}
        manager.on("GET /v1/nodes/n1/exposure", (200, restored))
        assert f"still holds  {text}" in run("node", "exposure", "n1").out


def test_evict_rotate_waits_for_automatic_rotations(
    run: Run, manager: Canned, context: Context
) -> None:
    report = [{"secret": "db", "versions": [2], "outcome": "rotating", "detail": ""}]
    manager.on("POST /v1/nodes/n1/evict", (200, {**EVICTED, "secrets": report, "rotating": 1}))
    rotating = {**EXPOSURE, "secrets": report}
    path = f"GET /v1/nodes/{'n' * 26}/exposure"
    manager.on(path, (200, rotating), (200, rotating), (200, EXPOSURE))
    assert run("node", "evict", "n1", "--rotate").code == 0
    assert len(manager.requests) == 4
    manager.on(path, (200, rotating))
    done = run("node", "evict", "n1", "--rotate", "--timeout", "0s")
    assert done.code == 4
    assert "still rotating after 0 s: db; the rotations continue" in done.err


@pytest.mark.parametrize("flags", [(), ("--rotate",)])
def test_evict_detach_sends_only_the_eviction_request(
    run: Run, manager: Canned, context: Context, flags: tuple[str, ...]
) -> None:
    manager.on("POST /v1/nodes/n1/evict", (200, EVICTED))
    assert run("node", "evict", "n1", "--detach", *flags).code == 0
    assert manager.get_only_request().json == {"rotate": True}


@pytest.mark.parametrize("flags", [(), ("--detach",)])
def test_evict_prints_its_report_and_fails_if_store_records_are_damaged(
    run: Run, manager: Canned, context: Context, flags: tuple[str, ...]
) -> None:
    manager.on("POST /v1/nodes/n1/evict", (200, {**EVICTED, "damaged": ["rotation"]}))
    manager.on(f"GET /v1/nodes/{'n' * 26}/exposure", (200, EXPOSURE))
    done = run("node", "evict", "n1", "--rotate", *flags)
    assert done.code == 1
    assert "must be rotated  do it" in done.out
    assert "kind rotation" in done.err


def test_evict_prints_its_report_if_polling_fails_with_an_integrity_error(
    run: Run, manager: Canned, context: Context
) -> None:
    report = [{"secret": "db", "versions": [2], "outcome": "rotating", "detail": ""}]
    manager.on("POST /v1/nodes/n1/evict", (200, {**EVICTED, "secrets": report, "rotating": 1}))
    refusal = {"code": "integrity_error", "message": "damaged", "retryable": False}
    manager.on(f"GET /v1/nodes/{'n' * 26}/exposure", (500, refusal))
    done = run("node", "evict", "n1", "--rotate")
    assert done.code == 1
    assert "node n1 is evicted" in done.out


def test_evict_prints_its_report_if_the_managers_response_is_too_large(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/nodes/n1/evict", (200, EVICTED))
    manager.on(f"GET /v1/nodes/{'n' * 26}/exposure", (200, b" " * (RESPONSE_LIMIT + 1)))
    done = run("node", "evict", "n1", "--rotate")
    assert "node n1 is evicted" in done.out
    assert done.code == 1
    assert "must be rotated  do it" in done.out


def test_evict_does_not_wait_for_a_rotation_that_a_restore_has_paused(
    run: Run, manager: Canned, context: Context
) -> None:
    row = {"secret": "db", "versions": [2], "outcome": "rotating", "detail": "", "is_paused": True}
    manager.on("POST /v1/nodes/n1/evict", (200, {**EVICTED, "secrets": [row], "rotating": 1}))
    manager.on(f"GET /v1/nodes/{'n' * 26}/exposure", (200, {**EXPOSURE, "secrets": [row]}))
    done = run("node", "evict", "n1", "--timeout", "3s")
    assert (done.code, len(manager.requests)) == (4, 3)
    assert "`strongroom backup lost --resume`" in done.err
