"""What `status` offers after a restore leads back to working logins and deliveries."""

import re
import shutil
from unittest import mock

import pytest

from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.snapshots import Snapshot
from tests.harness.documentation.advice import Advice
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.simulation.hooked import PERIOD_S, site
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.shared_engine import SharedStore
from tests.harness.simulation.user import User

__all__ = ["site"]  # a fixture

ROTATE = "secret rotate db --generate"


def restore(site, *lost_commands):
    """Create a backup, type the commands, lose the manager's disk, and restore it."""
    cluster, manager, backup = site.cluster, site.cluster.managers[0], site.admin.home / "saved"
    for line in (f"backup create {backup}", *lost_commands):
        site.admin.types(line)
        site.wait(2)
    manager.stop()
    shutil.rmtree(manager.data_dir)
    manager.data_dir.mkdir(0o700)
    cluster.members.store = SharedStore()
    site.wait(2)
    manager.start()
    site.admin = User(InProcessCommandLine(cluster.base / "restored"))
    line = f"backup restore {backup} --engine etcd --admin-socket {manager.admin_socket}"
    with mock.patch.object(engine_start, "start_engine", cluster.members._start_engine):
        site.admin.types(line, cluster.unlock_key.encode())
    site.wait(30)


def revert_rotation(site):
    """Rotate, stop the node, and revert the manager to a snapshot from before that."""
    snapshot = Snapshot(site.cluster)
    site.wait(10)
    site.admin.types(ROTATE)
    site.node.stop()
    snapshot.revert()
    site.admin.types(f"context use {site.admin.types('context ls -q')} --accept-older-store")


def admit(site):
    site.admin.types("node admit n1")
    site.wait(30)


def follow_list(advice):
    """Type the finding's command, and then the first command in its output."""
    advice.type(re.search("`(strongroom [^`]*)`", advice.look())[1])


@pytest.mark.long
def test_waiting_node_gets_new_values_again(site):
    restore(site)
    Advice(site.admin.shell, Code.NODE_AWAITS_ADMISSION).follow(NAME="n1")
    site.wait(30)
    site.admin.types(ROTATE)
    assert site.party.accepted == {site.node.read("web", "db")} != {b"first"}


def test_nothing_asks_for_the_admission_of_a_node_that_is_admitted(site):
    def read_advice():
        site.admin.types("backup lost")
        return site.admin.message + site.admin.types("status")

    restore(site, ROTATE)
    site.node.stop()  # the pause lasts until it has reconnected
    assert "still waiting: n1" in read_advice()
    site.admin.types("node admit n1")
    assert "paused" in read_advice()
    assert not re.search("admit|admission", read_advice())
    site.node.start()
    site.wait(30)
    assert not re.search("admit|admission|paused", read_advice())


@pytest.mark.long
def test_schedule_runs_again_although_no_node_returns(site):
    site.admin.types("service rm web")
    site.node.stop()
    restore(site)
    Advice(site.admin.shell, Code.ROTATIONS_PAUSED).follow()
    site.skip(PERIOD_S)
    assert b"first" not in site.party.accepted


@pytest.mark.long
def test_lost_password_is_replaced_by_one_that_the_store_has(site):
    restore(site, ROTATE)
    admit(site)
    follow_list(Advice(site.admin.shell, Code.LOST_VERSION_HELD))
    site.wait(30)
    site.admin.types("service create shop --secret db")
    assert site.node.read("shop", "db") == site.node.read("web", "db")
    assert site.logs_in()


@pytest.mark.long
def test_lost_password_that_a_reboot_erased_is_replaced_and_then_revoked(site):
    restore(site, ROTATE)
    admit(site)
    lost = site.node.read("web", "db")
    site.node.stop()
    for name in ("run", "secrets"):
        shutil.rmtree(site.node.base / name)
        (site.node.base / name).mkdir(0o700)
    site.node.start()
    advice = Advice(site.admin.shell, Code.LOST_VERSION_DROPPED)
    assert not site.logs_in()
    follow_list(advice)
    site.wait(30)
    assert site.logs_in()

    advice = Advice(site.admin.shell, Code.LOST_VERSION_UNREVOKED)
    assert "revoke it first" in advice.look()
    site.party.accepted.remove(lost)
    follow_list(advice)
    advice.wait_until_gone()
    assert site.logs_in()


@pytest.mark.long
def test_password_that_was_revoked_after_the_backup_is_replaced(site):
    restore(site, ROTATE, "service rm web")
    admit(site)
    assert not site.logs_in()
    Advice(site.admin.shell, Code.PASSWORD_MAY_BE_REVOKED).follow()
    assert site.logs_in()


def test_node_that_a_reused_version_number_blocks_gets_changes_again(site):
    revert_rotation(site)
    site.admin.types("secret rotate db --detach", b"other bytes")
    site.node.start()
    site.wait(10)
    admit(site)
    follow_list(Advice(site.admin.shell, Code.NODE_BLOCKED_BY_LOST_VERSIONS))
    site.wait(30)
    site.admin.types("service create shop --secret db")
    assert site.node.read("shop", "db") in site.party.accepted


@pytest.mark.long
def test_suspended_right_works_again(site):
    site.admin.types("backup key create --output recovery.key")
    key = site.admin.home / "recovery.key"
    restore(site)
    run_commands(site.admin.shell, Advice(site.admin.shell, Code.RIGHTS_AWAIT_ADMISSION).look())
    site.admin.types("backup create next")
    site.admin.types(f"backup verify next --recovery-key-file {key}")


@pytest.mark.long
def test_signing_policy_is_confirmed_and_stays_in_force(site):
    site.admin.types("team create release")
    site.admin.types("secret create key --signed-by release", b"value")
    restore(site)
    admit(site)
    advice = Advice(site.admin.shell, Code.SIGNING_POLICY_UNCONFIRMED)
    advice.follow()
    advice.wait_until_gone()
    assert site.admin.inspects("secret", "key")["signed_by"] == ["release"]


@pytest.mark.long
def test_node_that_is_ahead_of_a_reverted_store_gets_new_values_again(site):
    revert_rotation(site)
    site.node.start()
    Advice(site.admin.shell, Code.NODE_AHEAD_OF_STORE).follow()
    site.wait(30)
    site.admin.types("service create shop --secret db")
    site.admin.types(ROTATE)
    assert site.node.read("shop", "db") == site.node.read("web", "db")
    assert site.logs_in()
