"""Agents' reports say which programs have an old value, or would be left with the current one."""

import pytest

from strongroom.cluster.control.rules.rotations.holders import list_left_behind
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.holders import MAX_HELD
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import HeldVersion, OnChangeResult, VolumeReport, VolumeUse
from tests.unit.control.lab import build_service_draft
from tests.unit.dispatcher.deliveries import build_ack, get_task_status
from tests.unit.dispatcher.health_reports import mount_service


async def report_programs(lab, programs, volumes, template="strongroom.sh", **of_db):
    """Deploy a service, and store its agent's report of which programs and volumes use its files.

    The service has the secrets `db` and `api`, and a template that contains `db`. Return the node's
    id, and a message that acknowledges both secrets.
    """
    node_id, service_id, notes = await mount_service(lab, "db", "api")
    text = SecretBytes(b'{{ secret "db" }}')
    await lab.configs.create(lab.context(), "text", {}, text, is_template=True)
    references = (
        ReferenceDraft(source="db", **of_db),
        ReferenceDraft(source="api"),
        ReferenceDraft(source="text", target=template, config=True),
    )
    await lab.services.update(
        lab.context(), "red", build_service_draft("red", references=references)
    )
    keys = lab.key_of("db"), lab.key_of("api")
    notes.take(OnChangeResult(service_id, keys, "", programs))
    uses = tuple(VolumeUse("files", ("0a1b",), is_fixed=is_fixed) for is_fixed in volumes)
    notes.take(VolumeReport(service_id, uses))
    await notes.write()
    return node_id, build_ack(service_id, *keys)


def list_left(lab, secret):
    found = list_left_behind(lab.view, lab.view.secret_by_name(secret).record)
    return [(holder.why, holder.programs) for holder in found]


@pytest.mark.parametrize(
    ("lacking", "of_db", "expected"),
    [
        (("url",), {}, [("environment", "npm")]),
        (("db",), {}, [("environment", "npm")]),
        (("db", "url"), {}, []),
        ((), {"version": 1}, [("pinned", "")]),
    ],
)
async def test_program_is_left_behind_if_any_of_its_variables_has_the_secret(
    lab, lacking, of_db, expected
):
    await report_programs(lab, {"npm": lacking}, (), "url", **of_db)
    assert list_left(lab, "db") == expected


@pytest.mark.parametrize(
    ("volumes", "count"), [((True, False), 1), ((False,), 0), ((None,), 1), ((), 0)]
)
async def test_container_behind_a_wrapper_is_left_behind_unless_it_is_restarted(
    lab, volumes, count
):
    await report_programs(lab, {}, volumes)
    assert list_left(lab, "db") == [("environment", "container 0a1b")] * count
    assert list_left(lab, "api") == []


async def test_program_that_exited_while_its_agent_was_offline_is_not_left_behind(lab):
    node_id, first_ack = await report_programs(lab, {"npm": ()}, (), "url")
    await lab.receipts.acknowledge(node_id, first_ack, {})
    assert list_left(lab, "db") == []


async def test_report_of_held_versions_is_stored_with_a_limited_size(lab):
    _, service_id, notes = await mount_service(lab, "db")
    held = (HeldVersion("s" * 1000, 1, "p" * 1000),) * 1000
    notes.take(OnChangeResult(service_id, (lab.key_of("db"),), held=held))
    await notes.write()
    stored = get_task_status(lab).held
    assert len(stored) == MAX_HELD
    assert len(stored[0].secret_id + stored[0].programs) <= 256
