"""The fixes that `status` suggests for secrets work, including in the external system whose
password a rotation hook changes.
"""

import re

import pytest

from strongroom.cluster.engine.interface import Put
from strongroom.cluster.hook.contract import HookAction, HookResult
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import name_id
from tests.harness.documentation.advice import Advice
from tests.harness.simulation.hooked import PERIOD_S, site

__all__ = ["site"]  # a fixture


def assert_replaced(site):
    """Assert that the password in the secret `db` was rotated: the node has a new password, and the
    fake external system that checks it accepts no other.
    """
    site.wait(10)
    assert site.party.accepted == {site.node.read("web", "db")} != {b"first"}


def expose_secret(site, secret):
    site.cluster.add_agent()
    site.admin.run_ok(f"service create shop --secret {secret} --constraint node.name==n2")
    site.admin.run_ok("node evict n2 --rotate --detach")


def test_suggested_fix_revokes_a_leaked_password_without_waiting_for_its_grace_period(site):
    site.admin.run_ok("secret update db --overlap 1h")
    site.party.refuses.add(HookAction.PREPARE)  # so that the eviction's own rotation fails
    expose_secret(site, "db")
    site.wait(120)
    site.party.refuses.clear()
    Advice(site.admin.shell, Code.SECRET_EXPOSED).follow()
    assert_replaced(site)


def test_suggested_fix_lets_the_user_enter_a_new_value_for_a_leaked_manually_set_secret(site):
    site.admin.run_ok("secret create key", b"stolen")
    site.admin.run_ok("service update web --secret-add key")
    expose_secret(site, "key")
    (site.admin.home / "new").write_text("reissued")
    Advice(site.admin.shell, Code.SECRET_EXPOSED).follow(FILE="new")
    assert site.node.read("web", "key") == b"reissued"


def test_expiring_password_is_replaced_through_its_rotation_hook(site):
    site.admin.run_ok("secret update db --expires 1h")
    Advice(site.admin.shell, Code.VERSION_EXPIRING).follow(b"typed")
    assert_replaced(site)


def test_suggested_fix_lets_the_user_enter_a_new_value_for_an_expired_manually_set_secret(site):
    site.admin.run_ok("secret create key --expires 5s", b"old")
    site.admin.run_ok("service update web --secret-add key")
    Advice(site.admin.shell, Code.VERSION_EXPIRED).follow(b"reissued")
    assert site.node.read("web", "key") == b"reissued"


def test_advice_for_an_expiring_secret_version_shows_which_service_is_pinned_to_it(site):
    site.admin.run_ok("secret create key --expires 1h", b"old")
    site.admin.run_ok("service create shop --secret source=key,version=1")
    site.admin.run_ok("secret rotate key", b"new")
    advice = Advice(site.admin.shell, Code.VERSION_EXPIRING)
    assert advice.repairs == []
    assert "shop" in advice.look()


def test_command_suggested_for_damaged_data_reports_which_kind_of_record_is_damaged(site):
    site.admin.run_ok("secret update db --expires 1h")
    keyring = site.cluster.members.managers["m1"].serving().store.keyring
    key = keyring.engine_key(Kind.NAME.value, name_id(Kind.SECRET, "db"))

    async def damage():
        site.cluster.members.store.commit([Put(key, b"damaged")])

    site.cluster.members.loop.run_until_complete(damage())
    verify = Advice(site.admin.shell, Code.DATA_DAMAGED).commands[0]
    done = site.admin.shell.run(*verify.split()[1:])
    assert done.code == 1, done
    assert "name" in done.stdout + done.stderr, done


def test_advice_for_a_failed_rotation_shows_the_cause_and_retries_it(site):
    site.party.refuses.add(HookAction.PREPARE)
    site.skip(PERIOD_S)
    advice = Advice(site.admin.shell, Code.ROTATION_FAILED)
    assert "exit status 1" in advice.look()
    site.party.refuses.clear()
    advice.follow()
    assert_replaced(site)


@pytest.mark.parametrize(("fix", "rotates"), [(0, False), (1, True)])
def test_schedule_of_a_key_is_suspended_until_either_suggested_fix(site, fix, rotates):
    site.admin.run_ok("secret update db --rotate-every 60s")
    site.admin.run_ok("secret label db read-once=key")
    site.admin.run_ok("secret update db --hook-rm")
    site.wait(120)
    assert site.node.read("web", "db") == b"first"
    assert Code.ROTATION_OVERDUE not in site.findings()
    advice = Advice(site.admin.shell, Code.SCHEDULE_SUSPENDED)
    advice.type(advice.repairs[fix])
    advice.wait_until_gone()
    site.wait(120)
    assert (site.node.read("web", "db") != b"first") is rotates


def test_suggested_fix_runs_a_queued_rotation_immediately(site):
    site.admin.run_ok("secret rotate db --generate --overlap 1h")
    site.admin.run_ok("secret rotate db --generate --detach")
    before = site.node.read("web", "db")
    Advice(site.admin.shell, Code.ROTATION_QUEUED).follow()
    assert_replaced(site)
    assert before not in site.party.accepted


def test_status_explains_that_a_rotation_is_overdue_because_a_node_is_offline(site):
    site.node.stop()
    site.wait(30)
    site.skip(PERIOD_S)
    advice = Advice(site.admin.shell, Code.ROTATION_OVERDUE)
    assert "overdue" in advice.look()
    assert advice.repairs == []
    assert "waits for a node" in advice.finding["problem"]
    site.node.start()
    site.wait(60)
    assert_replaced(site)


def test_suggested_fix_revokes_the_old_password_after_a_manual_rotation(site):
    site.party.accepted.add(b"by hand")
    site.admin.run_ok("secret rotate db --already-set", b"by hand")
    Advice(site.admin.shell, Code.REVOCATION_OWED).follow()
    assert_replaced(site)


def test_suggested_fix_revokes_an_old_password_without_waiting_for_an_offline_node(site):
    site.node.stop()
    site.wait(30)
    site.admin.run_ok("secret rotate db --generate --detach")
    site.wait(120)
    advice = Advice(site.admin.shell, Code.REVOCATION_OWED)
    site.admin.run_failing(4, advice.repairs[0].removeprefix("strongroom "))  # no node confirms it
    assert b"first" not in site.party.accepted
    site.node.start()
    assert_replaced(site)


def test_suggested_fix_delivers_a_valid_password_if_the_current_one_was_revoked(site):
    site.admin.run_ok("secret rotate db --generate")
    site.admin.run_ok("secret update db --hook-rm")
    site.admin.run_ok("secret rollback db --to 1")
    site.admin.run_ok("secret update db --hook party")
    Advice(site.admin.shell, Code.PRIMARY_REVOKED).follow()
    assert_replaced(site)


def test_status_advice_reveals_that_a_service_is_pinned_to_a_revoked_password(site):
    site.admin.run_ok("service create shop --secret source=db,version=1 --constraint node.name==n1")
    site.admin.run_ok("secret label db team=database")
    site.admin.run_ok("team create shop --grant team=shop:control")
    site.admin.run_ok("service update shop --label-add team=shop")
    site.admin.run_ok("secret update db --owner-decides")
    site.admin.run_ok("secret rotate db --generate")
    shown = Advice(site.admin.shell, Code.PINNED_VERSION_REVOKED).look()
    assert re.search(r"db +db .* 1 ", shown)
    site.admin.run_ok("service update shop --secret db")
    assert site.node.read("shop", "db") in site.party.accepted


def test_status_advice_identifies_valid_database_passwords_not_managed_by_strongroom(site):
    site.party.result = HookResult(other_passwords=("5e884898",))
    site.admin.run_ok("secret rotate db --generate")
    assert "5e884898" in Advice(site.admin.shell, Code.OTHER_PASSWORDS_ACCEPTED).look()
