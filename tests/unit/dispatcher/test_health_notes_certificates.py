"""Tests that an agent's report of an invalid certificate is recorded."""

from strongroom.cluster.protocol.wire import OnChangeResult
from tests.unit.dispatcher.health_reports import mount_service


async def test_report_of_an_invalid_certificate_is_stored(lab):
    _, service_id, notes = await mount_service(lab, "db")
    notes.take(OnChangeResult(service_id, (lab.key_of("db"),), "timeout", certificate_invalid=True))
    await notes.write()
    (status,) = (stored.record for stored in lab.view.task_statuses.values())
    assert status.on_change_error == "timeout"
    assert status.certificate_invalid
