"""Operators are warned when an agent reports that certificate renewals restart a container."""

import pytest

from strongroom.cluster.manager.reporting.object_findings import restarts_at_renewal
from strongroom.cluster.protocol.wire import VolumeReport, VolumeUse
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.dispatcher.health_reports import mount_service


async def report_volume(lab, restarts):
    _, service_id, notes = await mount_service(lab, "db")
    notes.take(VolumeReport(service_id, (VolumeUse("files", (), restarts_at_renewal=restarts),)))
    await notes.write()


@pytest.mark.parametrize("restarts", [False, True])
async def test_only_viewers_of_a_service_are_warned_that_certificate_renewals_restart_it(
    lab, restarts
):
    await report_volume(lab, restarts)
    levels = [finding["level"] for finding in restarts_at_renewal(lab.view, ADMIN)]
    assert levels == ["weak"] * restarts
    assert not list(restarts_at_renewal(lab.view, DEPLOYER))
