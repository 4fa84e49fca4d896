"""`strongroom upgrade finish` against a manager of an earlier release."""

import pytest

from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

NO_ROUTE = (404, {"code": "not_found", "message": "there is no such path; see /openapi.json"})


@pytest.mark.usefixtures("context")
def test_upgrade_finish_command_reports_a_manager_that_runs_an_earlier_release(
    run: Run, manager: Canned
) -> None:
    manager.on("POST /v1/upgrade/finish", NO_ROUTE)
    manager.on("GET /v1/status", (200, {"manager": "m3"}))
    done = run("upgrade", "finish")
    assert done.code == 1
    assert "manager m3 runs an earlier release" in done.err
