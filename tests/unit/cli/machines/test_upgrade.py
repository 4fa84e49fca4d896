"""`strongroom upgrade finish` towards managers of this release, and of the one before."""

import pytest

from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

NO_ROUTE = (404, {"code": "not_found", "message": "there is no such path; see /openapi.json"})


@pytest.mark.usefixtures("context")
def test_a_manager_that_does_not_know_the_command_is_named(run: Run, manager: Canned) -> None:
    manager.on("POST /v1/upgrade/finish", NO_ROUTE)
    manager.on("GET /v1/status", (200, {"manager": "m3"}))
    said = run("upgrade", "finish")
    assert said.code == 1
    assert "manager m3 runs an earlier release" in said.err
