"""`strongroom upgrade finish` at a manager of the previous release."""

import pytest

from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run


@pytest.mark.usefixtures("context")
def test_upgrade_finish_refuses_at_an_older_manager_before_it_changes_anything(
    run: Run, manager: Canned
) -> None:
    """That manager would raise the store to its own format, and call the upgrade finished."""
    manager.on("GET /v1/status", (200, {"manager": "m3", "format": 7}))
    manager.on("POST /v1/upgrade/finish", (200, {"format": 8, "changed": True}))
    done = run("upgrade", "finish")
    assert done.code == 1
    assert "manager m3 runs an earlier release" in done.err
    assert manager.get_only_request().method == "GET"
