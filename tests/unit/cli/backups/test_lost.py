"""`strongroom backup lost` reports the secret versions that a restored backup lacks."""

import json

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.control.rules.exposure.eviction_report import MUST_ROTATE, ROTATING
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run


def test_discarding_secret_versions_after_a_restore_warns_that_nodes_will_get_old_values(
    run: Run, manager: Canned, context: Context
) -> None:
    rows = [
        {"secret": name, "versions": [2], "nodes": ["n1"], "outcome": outcome}
        for name, outcome in (("db", MUST_ROTATE), ("key", "not in this store"))
    ]
    manager.on("POST /v1/lost-versions/discard", (200, {"discarded": rows, "lost": []}))
    done = run("backup", "lost", "--discard-all")
    assert done.code == 0
    assert done.out == "discarded db 2 on n1\ndiscarded key 2 on n1\n"
    assert "go back to the store's value of db;" in done.err


def test_discarding_a_secret_version_that_no_node_has_gives_no_rollback_warning(
    run, manager, context
):
    row = {"secret": "db", "versions": [2], "nodes": ["n1"], "outcome": MUST_ROTATE, "held": []}
    manager.on("GET /v1/lost-versions", (200, {"lost": [{**row, "detail": ""}]}))
    manager.on("POST /v1/lost-versions/discard", (200, {"discarded": [row], "lost": []}))
    assert "n1 (no longer held)" in run("backup", "lost").out
    assert "go back" not in run("backup", "lost", "--discard", "db").err


def test_report_after_a_restore_lists_the_secrets_that_each_node_would_get_if_readmitted(
    run, manager, context
):
    pay = {"service": "pay", "secrets": ["card:1"], "configs": [], "certificate": False}
    new = [
        {**pay, "node": "n1", "placed": True, "reported": True},
        {**pay, "node": "n2", "placed": False, "reported": False},
    ]
    found = {"lost": [], "restored": True, "waiting": ["n1", "n2", "n3"], "new": new}
    manager.on("GET /v1/lost-versions", (200, found))
    manager.on("GET /v1/lost-credentials", (200, {"credentials": []}))
    done = run("backup", "lost")
    assert [" ".join(line.split()) for line in done.out.splitlines()[-2:]] == [
        "n1 pay card:1 yes",
        "n2 pay (if placed there) card:1 not known",
    ]
    assert "nothing new if admitted now: n3\n" in done.err
    assert json.loads(run("backup", "lost", "--format", "json").out) == []
    assert json.loads(run("backup", "lost", "--new", "--format", "json").out) == new


def test_previewing_node_readmission_advises_an_upgrade_if_the_manager_is_too_old(
    run, manager, context
):
    manager.on("GET /v1/lost-versions", (200, {"lost": []}))
    done = run("backup", "lost", "--new")
    assert done.code == 1
    assert done.out == ""
    assert "upgrade it" in done.err


def test_advice_to_rotate_old_passwords_goes_to_standard_error(run, manager, context):
    manager.on("GET /v1/lost-versions", (200, {"lost": [], "old_passwords": ["db"]}))
    done = run("backup", "lost", "--format", "json")
    assert json.loads(done.out) == []
    assert done.err.endswith("\n  strongroom secret rotate db --generate\n")


def test_secret_rotation_running_after_a_restore_is_not_reported_as_paused(run, manager, context):
    row = {"secret": "db", "versions": [2], "nodes": ["n1"], "outcome": ROTATING, "detail": ""}
    manager.on("POST /v1/lost-versions/rotate", (200, {"lost": [row], "paused": True}))
    assert "paused" not in run("backup", "lost", "--rotate").err
    waiting = {"lost": [{**row, "outcome": MUST_ROTATE}], "paused": True}
    manager.on("POST /v1/lost-versions/rotate", (200, waiting))
    assert "paused" in run("backup", "lost", "--rotate").err
