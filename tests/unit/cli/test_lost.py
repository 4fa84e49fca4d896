"""`strongroom backup lost`, as transcripts."""

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.control.rules.eviction_report import MUST_ROTATE
from tests.unit.cli.canned import Canned
from tests.unit.cli.conftest import Run


def test_discard_warns_of_the_secrets_that_go_back_to_an_older_value(
    run: Run, manager: Canned, context: Context
) -> None:
    rows = [
        {"secret": name, "versions": [2], "nodes": ["n1"], "outcome": outcome}
        for name, outcome in (("db", MUST_ROTATE), ("key", "not in this store"))
    ]
    manager.on("POST /v1/lost-versions/discard", (200, {"discarded": rows, "lost": []}))
    done = run("backup", "lost", "--discard-all")
    assert (done.code, done.out) == (0, "discarded db 2 on n1\ndiscarded key 2 on n1\n")
    assert "go back to the backup's value of db;" in done.err
