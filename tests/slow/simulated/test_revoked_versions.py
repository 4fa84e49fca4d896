"""A rollback to a revoked password is refused and never suggested, and the repair works."""

import re
import shlex

import pytest

from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.documentation.advice import Advice
from tests.harness.simulation.hooked import site

__all__ = ["site"]  # a fixture


def find_commands(text):
    return set(re.findall("`strongroom ([^`]*)`", text))


def force_rollback(site):
    site.admin.run_ok("secret update db --rotate-every-rm --hook-rm")
    site.admin.run_failing(1, "secret rollback db")
    site.admin.run_ok("secret rollback db --to 1")


@pytest.mark.parametrize("flags", ["", " --to 1"])
def test_rollback_to_a_revoked_password_is_refused_with_a_repair_that_works(site, flags):
    site.admin.run_ok("secret rotate db --generate")
    site.admin.run_failing(1, f"secret rollback db{flags}")
    assert site.logs_in()
    (repair,) = find_commands(site.admin.message)
    site.admin.run_ok(repair)
    assert site.logs_in()


def test_forced_rollback_to_a_revoked_password_says_how_to_make_logins_work_again(site):
    site.admin.run_ok("secret rotate db --generate")
    force_rollback(site)
    assert site.node.read("web", "db") == b"first"
    assert site.logs_in() is False
    (repair,) = find_commands(site.admin.message)
    assert find_commands(site.findings()["primary_revoked"]["why"]) == {repair}

    (accepted,) = site.party.accepted
    (site.admin.home / "FILE").write_bytes(accepted)
    site.admin.run_ok(repair)
    assert site.logs_in()
    assert b"first" not in site.party.accepted
    assert "primary_revoked" not in site.findings()


def test_failed_rollback_does_not_suggest_rolling_back_to_a_revoked_password(site):
    site.admin.run_ok("secret update db --keep 1")
    for _ in range(2):
        site.admin.run_ok("secret rotate db --generate")
    site.admin.run_failing(1, "secret rollback db --to 1")
    assert "destroyed" in site.admin.message
    assert "roll back" not in site.admin.message


def test_secret_rotation_does_not_suggest_rolling_back_to_a_revoked_encryption_key(site):
    site.admin.run_ok("secret label db read-once=key")
    site.admin.run_ok("secret rotate db --generate")
    assert "stored data may depend" in site.admin.message
    assert "rollback" not in site.admin.message


def test_paused_rollout_suggests_no_rollback_to_a_revoked_version(site):
    site.admin.run_ok("secret rotate db --generate")
    force_rollback(site)
    site.node.stop()
    site.admin.run_ok("secret rotate db - --canary 1 --detach", b"by hand")
    (rollout,) = (
        rollout["id"]
        for rollout in site.admin.shell.json("rollout", "ls")
        if not rollout["finished_at"]
    )
    site.admin.run_ok(f"rollout pause {rollout}")
    site.admin.run_failing(6, f"rollout wait {rollout}")
    offered = [shlex.split(fix["command"])[2] for fix in site.findings()["rollout_paused"]["fixes"]]
    assert offered == ["resume"]
    assert not any("rollback" in command for command in find_commands(site.admin.message))
    site.admin.run_failing(1, f"rollout rollback {rollout} --detach")
    assert "secret rotate db FILE" in find_commands(site.admin.message)


def test_leaked_password_is_revoked_as_soon_as_its_pin_is_removed(site):
    site.admin.run_ok("service create shop --secret source=db,version=1 --constraint node.name==n1")
    site.admin.run_failing(6, "secret rotate db --generate --overlap 0s")
    assert "shop" in site.admin.message
    advice = Advice(site.admin.shell, Code.PINNED_VERSION_LEAKED)
    assert re.search(r"db +db .* 1 ", advice.look())

    site.admin.run_ok("service update shop --secret-add db")
    site.wait(10)
    assert site.party.accepted == {site.node.read("shop", "db")} != {b"first"}
    advice.wait_until_gone()
