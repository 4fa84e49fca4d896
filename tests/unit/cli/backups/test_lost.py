"""`strongroom backup lost` reports the secret versions that a restored backup lacks."""

from strongroom.cluster.control.rules.exposure.eviction_report import MUST_ROTATE


def test_discarding_a_secret_version_that_no_node_has_gives_no_rollback_warning(
    run, manager, context
):
    row = {"secret": "db", "versions": [2], "nodes": ["n1"], "outcome": MUST_ROTATE, "held": []}
    manager.on("GET /v1/lost-versions", (200, {"lost": [{**row, "detail": ""}]}))
    manager.on("POST /v1/lost-versions/discard", (200, {"discarded": [row], "lost": []}))
    assert "n1 (no longer held)" in run("backup", "lost").out
    assert "go back" not in run("backup", "lost", "--discard", "db").err


def test_previewing_node_readmission_advises_an_upgrade_if_the_manager_is_too_old(
    run, manager, context
):
    manager.on("GET /v1/lost-versions", (200, {"lost": []}))
    done = run("backup", "lost", "--new")
    assert done.code == 1
    assert done.out == ""
    assert "upgrade it" in done.err


def test_paused_schedules_are_explained_if_an_older_manager_lists_no_waiting_nodes(
    run, manager, context
):
    manager.on("GET /v1/lost-versions", (200, {"lost": [], "paused": True}))
    assert "until a node of the backup is admitted" in run("backup", "lost").err
