"""From an agent's report of a fixed program to the warning of its lockout."""

import pytest

from strongroom.cluster.control.rules.rotations.lockouts import announce_lockouts
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import OnChangeResult, VolumeReport, VolumeUse
from strongroom.cluster.seal.keyring import FORMAT_4
from tests.unit.control.lab import ADMIN, DEPLOYER, drafted
from tests.unit.dispatcher.deliveries import ack
from tests.unit.dispatcher.health_reports import mounted


async def report(lab, programs, volumes, template="strongroom.sh", **of_db):
    """Service red has the secrets db and api, and a template that inserts db."""
    node_id, service_id, notes = await mounted(lab, "db", "api")
    text = SecretBytes(b'{{ secret "db" }}')
    await lab.configs.create(lab.context(), "text", {}, text, is_template=True)
    references = (
        ReferenceDraft(source="db", **of_db),
        ReferenceDraft(source="api"),
        ReferenceDraft(source="text", target=template, config=True),
    )
    await lab.services.update(lab.context(), "red", drafted("red", references=references))
    keys = lab.key_of("db"), lab.key_of("api")
    notes.take(OnChangeResult(service_id, keys, "", programs))
    uses = tuple(VolumeUse("files", (), is_fixed=is_fixed) for is_fixed in volumes)
    notes.take(VolumeReport(service_id, uses))
    await notes.write()
    return node_id, ack(service_id, *keys)


def announced(lab, secret):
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
async def test_a_program_is_named_if_a_variable_follows_the_secret(lab, lacking, of_db, is_named):
    await report(lab, {"npm": lacking}, (), "url", **of_db)
    assert announced(lab, "db") == [("environment", True)] * is_named


@pytest.mark.parametrize(
    ("volumes", "certain"),
    [((True, False), [True]), ((False,), []), ((None,), [False]), ((), [False])],
)
async def test_a_wrapper_is_named_unless_it_is_known_to_restart(lab, volumes, certain):
    await report(lab, {}, volumes)
    assert announced(lab, "db") == [("wrapper", is_certain) for is_certain in certain]
    assert announced(lab, "api") == []


async def test_a_program_that_ended_while_its_agent_was_away_is_forgotten(lab):
    node_id, first_ack = await report(lab, {"npm": ()}, (), "url")
    await lab.receipts.acknowledge(node_id, first_ack, {})
    assert announced(lab, "db") == []


async def test_services_of_other_teams_are_only_counted(lab):
    await report(lab, {"npm": ()}, ())
    found = announce_lockouts(lab.view, DEPLOYER, [lab.view.secret_by_name("db").record])
    assert found == {"lockouts": [], "more_lockouts": 1}


@pytest.mark.parametrize("stores", [FORMAT_4], indirect=True)
async def test_before_the_upgrade_is_finished_only_a_wrapper_is_suspected(lab):
    await report(lab, {"npm": ()}, (True,))
    assert announced(lab, "db") == [("wrapper", False)]
