"""Tests the flags `--certificate` and `--no-certificate` of `service create` and `update`."""

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.canned_services import SERVICE, SPEC, stub_service
from tests.unit.cli.fixtures import Run


def test_service_create_sends_the_certificate_flag(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    assert run("service", "create", "web", "--certificate").code == 0
    assert manager.requests[0].json == {"name": "web", "certificate": True}


@pytest.mark.parametrize(
    ("flags", "before", "after"),
    [
        ((), True, True),
        (("--certificate",), False, True),
        (("--no-certificate",), True, False),
    ],
)
def test_service_update_keeps_the_certificate_setting_unless_a_flag_changes_it(
    run: Run,
    manager: Canned,
    context: Context,
    flags: tuple[str, ...],
    before: bool,
    after: bool,
) -> None:
    stub_service(manager)
    shown = {**SERVICE, "spec": {**SPEC, "certificate": before}}
    manager.on("GET /v1/services/web", (200, shown))
    assert run("service", "update", "web", "--detach", "--uid", "7", *flags).code == 0
    assert manager.requests[-1].json["spec"]["certificate"] is after
