"""After a restore, the secrets whose hook may have revoked the restored value are named."""

import msgspec
import pytest

from strongroom.cluster.backup.old_passwords import findings
from strongroom.cluster.store.records.secrets import RotationSchedule
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.control.operations.rotating import schedule
from tests.unit.control.operations.trust_tokens import spend, token_for
from tests.unit.control.restored_lab import admit, begin_incarnation
from tests.unit.dispatcher.held_files import connected, held, operations


@pytest.fixture
async def node_id(lab):
    """Its service has `db` with a hook, `key` with only a schedule, and `plain`."""
    node_id = await lab.running("db", "key", "plain")
    await schedule(lab, "key")
    hooked = RotationSchedule(60.0, "hex", hook="party")
    await lab.write(msgspec.structs.replace(lab.view.secret_by_name("db").record, schedule=hooked))
    return node_id


def named(lab):
    return operations(lab).list(ADMIN)["old_passwords"]


def levels(lab, principal=ADMIN):
    return [finding["level"] for finding in findings(lab.view, principal, lab.presence.lost)]


async def test_status_is_unhealthy_without_a_survivor_until_the_rotation(lab, node_id):
    await begin_incarnation(lab)
    assert named(lab) == ["db"], "a drill cannot rotate"
    assert levels(lab) == [], "a drill cannot rotate"
    await spend(lab, await token_for(lab, "node-of-red"), node_id)
    assert named(lab) == ["db"]
    assert levels(lab) == ["unhealthy"]
    assert levels(lab, DEPLOYER) == []
    await lab.rotate("db", b"fresh")
    assert named(lab) == []
    assert levels(lab) == []


async def test_survivor_leaves_only_a_risk(lab, node_id):
    """It reports a newer version, unless it has rebooted."""
    await begin_incarnation(lab)
    await admit(lab, node_id)
    assert named(lab) == ["db"]
    assert levels(lab) == ["weak"]


async def test_reported_version_has_its_own_advice(lab, node_id):
    await begin_incarnation(lab)
    async with connected(lab, node_id, held(lab, "db", 2)):
        assert named(lab) == []
        assert levels(lab) == []


@pytest.mark.usefixtures("node_id")
async def test_store_that_lost_no_write_names_nothing(lab):
    assert named(lab) == []
    assert levels(lab) == []
    await begin_incarnation(lab, is_restore=False, is_complete=True)
    assert named(lab) == []
    assert levels(lab) == []
