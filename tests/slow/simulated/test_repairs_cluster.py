"""The fixes that `status` suggests for managers, keys, backups and operators work."""

import time
from dataclasses import replace
from datetime import timedelta

import pytest
from cryptography import x509

from strongroom.cluster.features.backup_schedule.schedule import POLL_S, RETRY_S
from strongroom.cluster.pki import ca
from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clients.signing import SshSigner, make_digest
from tests.harness.documentation.advice import Advice
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.user import ShellUser, admin, cluster

__all__ = ["admin", "cluster"]  # fixtures


@pytest.fixture
def managers(cluster):
    for _ in range(2):
        cluster.join_manager(cluster.add_manager())
    return cluster.managers


def assert_delivers(cluster, admin):
    time.sleep(20)
    admin.run_ok("secret rotate db", b"two")
    assert cluster.agents[0].read("web", "db") == b"two"


def assert_opens(admin, backup, key):
    (admin.home / "key").write_text(key)
    assert admin.shell.json("backup", "verify", str(backup), "--unlock-key-file", "key")["verified"]


def enrol(cluster, admin, name, role="admin"):
    user = ShellUser(InProcessCommandLine(cluster.base / name))
    token = admin.run_ok(f"operator add {name} --role {role}")
    user.run_ok(f"operator enrol --manager {cluster.managers[0].join}", token.encode())
    return user


def schedule_backups(cluster, manager, directory):
    manager.stop()
    every = timedelta(minutes=10)
    manager._config = replace(manager._config, backup_every=every, backup_directory=directory)
    manager.start()
    cluster.unlock_all()


def test_adding_managers_as_status_suggests_lets_the_cluster_survive_losing_one(cluster, admin):
    (admin.home / "key").write_text(cluster.unlock_key)
    for _ in range(2):
        token = Advice(admin.shell, Code.TOO_FEW_MANAGERS).follow()
        flags = f"--unlock-key-file key --admin-socket {cluster.add_manager().admin_socket}"
        admin.run_ok(f"join --manager {cluster.managers[0].join} {flags}", token.encode())
    cluster.managers[1].stop()
    assert_delivers(cluster, admin)


def test_suggested_fix_returns_a_locked_manager_to_the_quorum(cluster, managers, admin):
    managers[2].stop()
    managers[2].start()
    Advice(admin.shell, Code.MANAGER_DOWN, on=managers[2]).follow(cluster.unlock_key.encode())
    managers[1].stop()
    assert_delivers(cluster, admin)


def test_status_suggests_unlocking_if_locked_managers_make_the_store_unwritable(
    cluster, managers, admin
):
    for manager in managers[1:]:
        manager.stop()
        manager.start()
    time.sleep(30)
    advice = Advice(admin.shell, Code.STORE_UNWRITABLE, on=managers[1])
    advice.type(advice.look().split("`")[1], cluster.unlock_key.encode())
    assert_delivers(cluster, admin)


def test_suggested_fix_completes_a_root_key_rotation_stalled_by_an_offline_manager(
    cluster, managers, admin
):
    store = cluster.members.managers["m1"].serving().store
    before = store.cluster.root_key_at
    time.sleep(5)
    managers[2].stop()
    admin.run_ok("key rotate --root --detach")
    time.sleep(20)
    advice = Advice(admin.shell, Code.ROOT_KEY_BEING_REPLACED)
    advice.follow(NAME="m3")
    advice.wait_until_gone()
    assert store.cluster.root_key_at != before


def test_advice_for_a_stalled_ca_rotation_shows_which_node_is_blocking_it(cluster, admin):
    cluster.agents[0].stop()
    admin.run_ok("ca rotate control --detach")
    assert "n1" in Advice(admin.shell, Code.AUTHORITY_BEING_REPLACED).look()


@pytest.mark.long
def test_suggested_fix_for_an_expiring_root_ca_gives_the_node_a_new_root_ca(monkeypatch, request):
    with monkeypatch.context() as shortened:
        shortened.setattr(ca, "ROOT_LIFE", timedelta(days=100))
        cluster, admin = map(request.getfixturevalue, ("cluster", "admin"))
    admin.run_ok("service update web --certificate")
    advice = Advice(admin.shell, Code.ROOT_AUTHORITY_ENDING)
    advice.type(f"{advice.commands[0]} --yes")  # at a terminal, it asks
    trusted = x509.load_pem_x509_certificates(cluster.agents[0].read("web", "ca.crt"))
    end = min(certificate.not_valid_after_utc for certificate in trusted)
    assert end > cluster.members.clock.now() + timedelta(days=1_000)
    assert_delivers(cluster, admin)


def test_backup_suggested_after_adding_an_unlock_key_opens_with_that_key(admin, tmp_path):
    admin.run_ok("key unlock add bob --output bob.key")
    Advice(admin.shell, Code.BACKUP_DUE).follow(DIRECTORY=str(tmp_path))
    assert_opens(admin, *tmp_path.iterdir(), (admin.home / "bob.key").read_text())


def test_failed_scheduled_backup_suggests_a_manual_backup_and_is_retried(cluster, admin, tmp_path):
    cluster.agents[0].stop()
    schedule_backups(cluster, cluster.managers[0], missing := cluster.base / "backups")
    advice = Advice(admin.shell, Code.BACKUP_FAILED)
    advice.follow(DIRECTORY=str(tmp_path))
    assert_opens(admin, *tmp_path.iterdir(), cluster.unlock_key)
    assert str(missing) in advice.finding["problem"]
    missing.mkdir()
    time.sleep(RETRY_S + POLL_S)
    assert_opens(admin, *missing.iterdir(), cluster.unlock_key)


def test_overdue_scheduled_backup_suggests_a_manual_backup(cluster, managers, admin, tmp_path):
    schedule_backups(cluster, managers[2], admin.home)
    time.sleep(5)
    managers[2].stop()
    cluster.members.clock.move_calendar(2 * 3_600)
    Advice(admin.shell, Code.BACKUP_OVERDUE).follow(DIRECTORY=str(tmp_path))
    assert_opens(admin, *tmp_path.iterdir(), cluster.unlock_key)


def test_suggested_fix_locks_out_an_operator_added_by_a_removed_admin(cluster, admin):
    friend = enrol(cluster, enrol(cluster, admin, "bob"), "friend")
    admin.run_ok("operator rm bob")
    friend.run_ok("secret ls")
    Advice(admin.shell, Code.OPERATOR_LEFTOVER).follow()
    friend.run_failing(3, "secret ls")


def test_suggested_fix_resumes_secret_delivery_after_the_image_signing_team_is_deleted(
    cluster, admin
):
    admin.run_ok("team create release")
    admin.run_ok("secret update db --signed-by release --yes")
    admin.run_ok("team rm release")
    advice = Advice(admin.shell, Code.SIGNING_POLICY_ADMITS_NOTHING)
    assert cluster.agents[0].read("web", "db") is None
    advice.follow()
    assert_delivers(cluster, admin)


def test_status_reports_an_image_whose_signer_has_left_the_signing_team(cluster, admin):
    bob, image = enrol(cluster, admin, "bob", "member"), make_digest("shop")
    bob.shell.env["DOCKER_HOST"] = f"unix://{bob.home}/no-engine"
    SshSigner(bob.home / "key")
    bob.run_ok("operator signing-key add key.pub")
    admin.run_ok("team create release --member bob:view --grant team=shop:view")
    admin.run_ok("secret create key --signed-by release --label team=shop", b"value")
    Advice(bob.shell, Code.SIGNING_POLICY_ADMITS_NOTHING).follow(FILE="key", IMAGE=image)
    admin.run_ok("team update release --member-rm bob")
    assert image[7:19] in Advice(admin.shell, Code.SIGNER_LEFT).look()


def test_local_status_does_not_suggest_its_own_socket_for_unlocking_another_manager(
    managers, admin
):
    managers[2].stop()
    time.sleep(30)
    shown = admin.run_ok(f"status --admin-socket {managers[0].admin_socket}")
    assert "On manager m3, then unlock it: `sudo strongroom unlock`" in shown
