"""The fixes that `status` suggests after a restore make logins and deliveries work again."""

import json
import re
import shutil
from unittest import mock

import pytest

from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.snapshots import Snapshot
from tests.harness.documentation.advice import Advice
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.simulation.hooked import PERIOD_S, site
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.shared_engine import SharedStore
from tests.harness.simulation.user import ShellUser

__all__ = ["site"]  # a fixture

ROTATE = "secret rotate db --generate"


def restore(site, *lost_commands):
    """Back up the cluster, erase the manager's data, and restore the backup. `lost_commands` are
    run just after the backup is made, so the restore loses their effects.
    """
    cluster, manager, backup = site.cluster, site.cluster.managers[0], site.admin.home / "saved"
    for line in (f"backup create {backup}", *lost_commands):
        site.admin.run_ok(line)
        site.wait(2)
    manager.stop()
    shutil.rmtree(manager.data_dir)
    manager.data_dir.mkdir(0o700)
    cluster.members.store = SharedStore()
    site.wait(2)
    manager.start()
    site.admin = ShellUser(InProcessCommandLine(cluster.base / "restored"))
    line = f"backup restore {backup} --engine etcd --admin-socket {manager.admin_socket}"
    with mock.patch.object(engine_start, "start_engine", cluster.members._start_engine):
        site.admin.run_ok(line, cluster.unlock_key.encode())
    site.wait(30)


def revert_rotation(site):
    """Leave a stopped node with a secret version that its manager does not know.

    To do so, rotate the secret, stop the node, and revert the manager to a snapshot from before the
    rotation.
    """
    snapshot = Snapshot(site.cluster)
    site.wait(10)
    site.admin.run_ok(ROTATE)
    site.node.stop()
    snapshot.revert()
    site.admin.run_ok(f"context use {site.admin.run_ok('context ls -q')} --accept-older-store")


def admit_node(site):
    site.admin.run_ok("node admit n1")
    site.wait(30)


def follow_listed_advice(advice):
    """Follow two steps of repair advice. `strongroom status` suggests a command that shows details,
    whose output suggests a repair command. Run both.
    """
    advice.type(re.search("`(strongroom [^`]*)`", advice.look())[1])


@pytest.mark.long
def test_readmitting_a_node_after_a_restore_as_status_suggests_resumes_secret_delivery(site):
    restore(site)
    Advice(site.admin.shell, Code.NODE_AWAITS_ADMISSION).follow(NAME="n1")
    site.wait(30)
    site.admin.run_ok(ROTATE)
    assert site.party.accepted == {site.node.read("web", "db")} != {b"first"}


def test_advice_to_admit_a_node_disappears_once_it_is_admitted(site):
    def read_advice():
        site.admin.run_ok("backup lost")
        return site.admin.message + site.admin.run_ok("status")

    restore(site, ROTATE)
    site.node.stop()  # the pause lasts until it has reconnected
    assert "still waiting: n1" in read_advice()
    site.admin.run_ok("node admit n1")
    assert "paused" in read_advice()
    assert not re.search("admit|admission", read_advice())
    site.node.start()
    site.wait(30)
    assert not re.search("admit|admission|paused", read_advice())


@pytest.mark.long
def test_suggested_fix_resumes_rotations_paused_by_a_restore_even_if_no_node_is_online(site):
    site.admin.run_ok("service rm web")
    site.node.stop()
    restore(site)
    Advice(site.admin.shell, Code.ROTATIONS_PAUSED).follow()
    site.skip(PERIOD_S)
    assert b"first" not in site.party.accepted


@pytest.mark.long
def test_suggested_fix_gives_all_services_a_valid_password_after_restoring_an_old_backup(site):
    restore(site, ROTATE)
    admit_node(site)
    follow_listed_advice(Advice(site.admin.shell, Code.LOST_VERSION_HELD))
    site.wait(30)
    site.admin.run_ok("service create shop --secret db")
    assert site.node.read("shop", "db") == site.node.read("web", "db")
    assert site.logs_in()


@pytest.mark.parametrize("is_root", [False, True])
@pytest.mark.parametrize("step", [HookAction.PREPARE, HookAction.CONFIRM])
def test_rotation_of_lost_versions_exits_with_its_result(site, step, is_root):
    """After `prepare`, the secret has left the list, although its rotation can still fail."""
    restore(site, ROTATE)
    admit_node(site)
    socket = ("--admin-socket", str(site.cluster.managers[0].admin_socket)) if is_root else ()
    words = "backup", "lost", "--rotate", "--format", "json", *socket
    site.party.refuses.add(step)
    done = site.admin.shell.run(*words, "--timeout", "10m")
    assert done.code == 1
    assert [row["outcome"] for row in json.loads(done.stdout)] == ["must be rotated"]
    site.party.refuses.clear()
    site.wait(120)
    done = site.admin.shell.run(*words)
    assert done.code == 0
    assert [row["outcome"] for row in json.loads(done.stdout)] == ["rotated"]
    assert site.logs_in()


def test_advice_for_a_context_from_before_the_restore_makes_it_work_again(site):
    before = site.admin.shell
    restore(site)
    listing, renewal, *_ = re.findall("`strongroom ([^`]+)`", before.refused(3, "secret", "ls"))
    before.ok(*listing.split())
    before.ok(*renewal.split(), "--admin-socket", str(site.cluster.managers[0].admin_socket))
    assert before.ok("secret", "ls", "-q") == site.admin.run_ok("secret ls -q")


def test_rotation_of_lost_versions_fails_until_their_node_is_admitted_as_it_advises(site):
    restore(site, ROTATE)
    refusal = site.admin.shell.refused(1, "backup", "lost", "--rotate")
    site.admin.run_ok(re.findall("`strongroom (node admit [^`]+)`", refusal)[-1])
    site.wait(30)
    site.admin.run_ok("backup lost --rotate")
    assert site.logs_in()


def test_rotation_of_lost_versions_that_outlasts_the_timeout_is_no_success(site):
    restore(site, ROTATE)
    admit_node(site)
    site.party.refuses.add(HookAction.PREPARE)
    assert site.admin.shell.run("backup", "lost", "--rotate", "--timeout", "1s").code == 4
    site.admin.run_ok("backup lost --rotate --detach")


def test_rotating_a_lost_encryption_key_with_a_hook_warns(site):
    site.admin.run_ok("secret label db read-once=key")
    restore(site, ROTATE)
    admit_node(site)
    printed = site.admin.run_ok("backup lost --rotate")
    assert "stored data may depend on the old value of db" in printed


def test_lost_encryption_key_without_a_hook_is_left_for_an_operator_to_rotate(site):
    site.admin.run_ok("secret update db --hook-rm")
    site.admin.run_ok("secret label db read-once=key")
    restore(site, ROTATE)
    admit_node(site)
    held = site.node.read("web", "db")
    printed = site.admin.shell.run("backup", "lost", "--rotate").stdout
    site.wait(10)
    assert site.node.read("web", "db") == held
    assert "encrypted again first" in printed


@pytest.mark.long
def test_suggested_fix_restores_logins_if_no_copy_of_the_password_survives_a_restore(site):
    """The password is newer than the backup, and a reboot erased the node's copy."""
    restore(site, ROTATE)
    admit_node(site)
    lost = site.node.read("web", "db")
    site.node.stop()
    for name in ("run", "secrets"):
        shutil.rmtree(site.node.base / name)
        (site.node.base / name).mkdir(0o700)
    site.node.start()
    advice = Advice(site.admin.shell, Code.LOST_VERSION_DROPPED)
    assert not site.logs_in()
    follow_listed_advice(advice)
    site.wait(30)
    assert site.logs_in()

    advice = Advice(site.admin.shell, Code.LOST_VERSION_UNREVOKED)
    assert "revoke it first" in advice.look()
    site.party.accepted.remove(lost)
    follow_listed_advice(advice)
    advice.wait_until_gone()
    assert site.logs_in()


@pytest.mark.long
def test_suggested_fix_replaces_a_restored_password_that_was_revoked_after_the_backup(site):
    restore(site, ROTATE, "service rm web")
    admit_node(site)
    assert not site.logs_in()
    Advice(site.admin.shell, Code.PASSWORD_MAY_BE_REVOKED).follow()
    assert site.logs_in()


def test_suggested_fix_resumes_delivery_if_node_and_store_disagree_on_a_secret_version(site):
    revert_rotation(site)
    site.admin.run_ok("secret rotate db --already-set --detach", b"other bytes")
    site.node.start()
    site.wait(10)
    admit_node(site)
    follow_listed_advice(Advice(site.admin.shell, Code.NODE_BLOCKED_BY_LOST_VERSIONS))
    site.wait(30)
    site.admin.run_ok("service create shop --secret db")
    assert site.node.read("shop", "db") in site.party.accepted


@pytest.mark.long
def test_suggested_fix_reactivates_a_recovery_key_that_a_restore_disabled(site):
    site.admin.run_ok("backup key create --output recovery.key")
    key = site.admin.home / "recovery.key"
    restore(site)
    run_commands(site.admin.shell, Advice(site.admin.shell, Code.RIGHTS_AWAIT_ADMISSION).look())
    site.admin.run_ok("backup create next")
    site.admin.run_ok(f"backup verify next --recovery-key-file {key}")


@pytest.mark.long
def test_image_signing_policy_can_be_confirmed_unchanged_after_a_backup_restore(site):
    site.admin.run_ok("team create release")
    site.admin.run_ok("secret create key --signed-by release", b"value")
    restore(site)
    admit_node(site)
    advice = Advice(site.admin.shell, Code.SIGNING_POLICY_UNCONFIRMED)
    advice.follow()
    advice.wait_until_gone()
    assert site.admin.inspect("secret", "key")["signed_by"] == ["release"]


@pytest.mark.long
def test_suggested_fix_restores_delivery_to_a_node_with_newer_data_than_the_store(site):
    revert_rotation(site)
    site.node.start()
    Advice(site.admin.shell, Code.NODE_AHEAD_OF_STORE).follow()
    site.wait(30)
    site.admin.run_ok("service create shop --secret db")
    site.admin.run_ok(ROTATE)
    assert site.node.read("shop", "db") == site.node.read("web", "db")
    assert site.logs_in()
