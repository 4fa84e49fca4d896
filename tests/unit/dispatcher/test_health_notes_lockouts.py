"""Operators are warned if a rotation would lock out a program that cannot reload its secret."""

import pytest

from strongroom.cluster.control.rules.rotations.lockouts import announce_lockouts
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import OnChangeResult, VolumeReport, VolumeUse
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft
from tests.unit.dispatcher.deliveries import build_ack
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
    uses = tuple(VolumeUse("files", (), is_fixed=is_fixed) for is_fixed in volumes)
    notes.take(VolumeReport(service_id, uses))
    await notes.write()
    return node_id, build_ack(service_id, *keys)


def list_lockouts(lab, secret):
    found = announce_lockouts(lab.view, ADMIN, [lab.view.secret_by_name(secret).record])
    return [(lockout["kind"], lockout["certain"]) for lockout in found.get("lockouts", ())]


@pytest.mark.parametrize(
    ("lacking", "of_db", "is_named"),
    [
        (("url",), {}, True),
        (("db",), {}, True),
        (("db", "url"), {}, False),
        ((), {"version": 1}, False),
    ],
)
async def test_rotation_warns_of_locking_out_a_program_with_the_secret_in_its_environment(
    lab, lacking, of_db, is_named
):
    await report_programs(lab, {"npm": lacking}, (), "url", **of_db)
    assert list_lockouts(lab, "db") == [("environment", True)] * is_named


@pytest.mark.parametrize(
    ("volumes", "certain"),
    [((True, False), [True]), ((False,), []), ((None,), [False]), ((), [False])],
)
async def test_rotation_warns_of_locking_out_an_application_that_gets_its_secret_only_at_startup(
    lab, volumes, certain
):
    """No warning is needed if the application is restarted whenever its secret changes."""
    await report_programs(lab, {}, volumes)
    assert list_lockouts(lab, "db") == [("wrapper", is_certain) for is_certain in certain]
    assert list_lockouts(lab, "api") == []


async def test_no_lockout_warning_is_given_for_a_program_that_exited_while_its_agent_was_offline(
    lab,
):
    node_id, first_ack = await report_programs(lab, {"npm": ()}, (), "url")
    await lab.receipts.acknowledge(node_id, first_ack, {})
    assert list_lockouts(lab, "db") == []


async def test_other_teams_programs_that_a_rotation_would_lock_out_are_counted_but_not_named(lab):
    await report_programs(lab, {"npm": ()}, ())
    found = announce_lockouts(lab.view, DEPLOYER, [lab.view.secret_by_name("db").record])
    assert found == {"lockouts": [], "more_lockouts": 1}
