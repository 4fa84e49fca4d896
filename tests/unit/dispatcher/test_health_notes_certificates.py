"""Tests which store formats record an agent's report of an invalid certificate."""

import pytest

from strongroom.cluster.protocol.wire import OnChangeResult
from strongroom.cluster.seal.keyring import FORMAT_6, FORMAT_7
from tests.unit.dispatcher.health_reports import mount_service


@pytest.mark.parametrize(
    ("stores", "is_stored"), [(FORMAT_6, False), (FORMAT_7, True)], indirect=["stores"]
)
async def test_report_of_an_invalid_certificate_is_stored_only_in_store_format_7_or_later(
    lab, is_stored
):
    _, service_id, notes = await mount_service(lab, "db")
    notes.take(OnChangeResult(service_id, (lab.key_of("db"),), "timeout", certificate_invalid=True))
    await notes.write()
    (status,) = (stored.record for stored in lab.view.task_statuses.values())
    assert status.on_change_error == "timeout"
    assert status.certificate_invalid == is_stored
