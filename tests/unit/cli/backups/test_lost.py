"""`strongroom backup lost` reports the secret versions that a restored backup lacks."""

from strongroom.cluster.control.rules.exposure.eviction_report import MUST_ROTATE

EMPTY = {"waiting": [], "new": [], "old_passwords": []}


def test_discarding_a_secret_version_that_no_node_has_gives_no_rollback_warning(
    run, manager, context
):
    row = {"secret": "db", "versions": [2], "nodes": ["n1"], "outcome": MUST_ROTATE, "held": []}
    manager.on("GET /v1/lost-versions", (200, {"lost": [{**row, "detail": ""}], **EMPTY}))
    manager.on("POST /v1/lost-versions/discard", (200, {"discarded": [row], "lost": []}))
    assert "n1 (no longer held)" in run("backup", "lost").out
    assert "go back" not in run("backup", "lost", "--discard", "db").err
