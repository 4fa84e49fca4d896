"""From an agent's report to the warning that a certificate's renewals restart a container."""

import pytest

from strongroom.cluster.manager.reporting.object_findings import restarts_at_renewal
from strongroom.cluster.protocol.wire import VolumeReport, VolumeUse
from strongroom.cluster.seal.keyring import FORMAT_5
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.dispatcher.health_reports import mounted


async def report(lab, restarts):
    _, service_id, notes = await mounted(lab, "db")
    notes.take(VolumeReport(service_id, (VolumeUse("files", (), restarts_at_renewal=restarts),)))
    await notes.write()


@pytest.mark.parametrize("restarts", [False, True])
async def test_only_who_may_see_the_service_is_warned(lab, restarts):
    await report(lab, restarts)
    levels = [finding["level"] for finding in restarts_at_renewal(lab.view, ADMIN)]
    assert levels == ["weak"] * restarts
    assert not list(restarts_at_renewal(lab.view, DEPLOYER))


@pytest.mark.parametrize("stores", [FORMAT_5], indirect=True)
async def test_before_the_upgrade_is_finished_the_rest_of_the_report_is_stored(lab):
    await report(lab, True)
    (status,) = lab.view.task_statuses.intact()
    assert [volume.restarts_at_renewal for volume in status.record.volumes] == [False]
