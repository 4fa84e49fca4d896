"""After a restore, operators are told which passwords may have been revoked since the backup."""

import msgspec
import pytest

from strongroom.cluster.backup.old_passwords import findings
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.secrets import RotationSchedule
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.control.operations.rotating import add_schedule
from tests.unit.control.operations.trust_tokens import create_trust_token, spend_trust_token
from tests.unit.control.restored_lab import admit, begin_incarnation
from tests.unit.dispatcher.held_files import (
    build_held_file,
    build_lost_versions,
    connect_with_files,
)


@pytest.fixture
async def node_id(lab):
    """The id of a node whose service uses three secrets.

    `db` is rotated on a schedule by a rotation hook, `key` is rotated on a schedule without a hook,
    and `plain` has no rotation schedule.
    """
    node_id = await lab.deploy_service("db", "key", "plain")
    await add_schedule(lab, "key")
    hooked = RotationSchedule(60.0, "hex", hook="party")
    await lab.write(msgspec.structs.replace(lab.view.secret_by_name("db").record, schedule=hooked))
    return node_id


def list_old_passwords(lab):
    return build_lost_versions(lab).list(ADMIN)["old_passwords"]


def list_finding_levels(lab, principal=ADMIN):
    return [finding["level"] for finding in findings(lab.view, principal, lab.presence.lost)]


async def test_cluster_restored_onto_new_nodes_is_unhealthy_until_passwords_are_rotated(
    lab, node_id
):
    await begin_incarnation(lab)
    assert list_old_passwords(lab) == ["db"], "a drill cannot rotate"
    assert list_finding_levels(lab) == [], "a drill cannot rotate"
    await spend_trust_token(lab, await create_trust_token(lab, "node-of-red"), node_id)
    assert list_old_passwords(lab) == ["db"]
    assert list_finding_levels(lab) == ["unhealthy"]
    assert list_finding_levels(lab, DEPLOYER) == []
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"fresh"), already_set=True)
    assert list_old_passwords(lab) == []
    assert list_finding_levels(lab) == []


async def test_possibly_outdated_password_is_only_a_warning_if_a_node_survived_the_restore(
    lab, node_id
):
    """A password restored from a backup may have been changed since. A node from before the restore
    would normally still have the newer password and report it. If it reports none, the restored
    password is probably valid, but a warning remains because a reboot erases a node's files.
    """
    await begin_incarnation(lab)
    await admit(lab, node_id)
    assert list_old_passwords(lab) == ["db"]
    assert list_finding_levels(lab) == ["weak"]


async def test_restored_password_is_not_listed_as_unverified_if_a_node_has_its_replacement(
    lab, node_id
):
    await begin_incarnation(lab)
    async with connect_with_files(lab, node_id, build_held_file(lab, "db", 2)):
        assert list_old_passwords(lab) == []
        assert list_finding_levels(lab) == []


@pytest.mark.usefixtures("node_id")
async def test_no_password_is_listed_as_possibly_revoked_unless_the_cluster_lost_data(lab):
    assert list_old_passwords(lab) == []
    assert list_finding_levels(lab) == []
    await begin_incarnation(lab, is_restore=False, is_complete=True)
    assert list_old_passwords(lab) == []
    assert list_finding_levels(lab) == []
