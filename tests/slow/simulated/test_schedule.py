"""A scheduled rotation with a hook waits until a node is online, and is retried after a failure."""

import pytest

from strongroom.cluster.hook.contract import HookAction, HookResult
from tests.harness.clusters.snapshots import Snapshot
from tests.harness.simulation.hooked import HOUR_S, PERIOD_S, site

__all__ = ["site"]  # a fixture


def test_scheduled_rotation_does_not_call_its_hook_while_the_only_node_is_offline(site):
    site.node.stop()
    site.wait(30)
    site.skip(PERIOD_S)
    assert site.party.calls == []
    assert "waits for a node" in site.findings()["rotation_overdue"]["why"]
    site.node.start()
    site.wait(60)
    assert site.party.accepted == {site.node.read("web", "db")} != {b"first"}
    assert "rotation_overdue" not in site.findings()


@pytest.mark.parametrize("is_node_late", [False, True])
def test_manager_restored_from_a_disk_snapshot_does_not_start_a_scheduled_rotation(
    site, is_node_late
):
    snapshot = Snapshot(site.cluster)
    site.wait(10)
    site.admin.run_ok("secret rotate db --generate")
    site.party.calls.clear()
    site.node.stop()
    # Just due, so that the rotation gets no random delay.
    secret = site.cluster.members.managers["m1"].serving().store.view.secret_by_name("db").record
    clock, manager = site.cluster.members.clock, site.cluster.managers[0]
    manager.stop()
    clock.move_calendar(secret.schedule.next_at - clock.now_s())
    manager.start()
    snapshot.revert()
    site.wait(60 if is_node_late else 0)
    site.node.start()
    site.wait(120)
    assert site.cluster.node("n1")["waits_for_admission"]
    assert site.party.calls == []
    assert site.logs_in() is True


def test_label_of_a_key_does_not_suspend_a_schedule_with_a_hook(site):
    site.admin.run_ok("secret label db read-once=key")
    site.admin.run_ok(f"secret update db --rotate-every {PERIOD_S:.0f}s")
    site.skip(PERIOD_S)
    assert site.party.accepted == {site.node.read("web", "db")} != {b"first"}
    assert "schedule_suspended" not in site.findings()


def test_label_of_a_key_does_not_exempt_a_secret_with_a_hook_from_an_eviction(site):
    site.admin.run_ok("secret label db read-once=key")
    site.admin.run_ok("node evict n1 --rotate")
    assert b"first" not in site.party.accepted


def test_failed_scheduled_rotation_is_retried_within_an_hour(site):
    site.party.refuses |= {HookAction.PREPARE, HookAction.ROLLBACK}
    site.skip(PERIOD_S)
    assert "within an hour" in site.findings()["rotation_failed"]["fixes"][-1]["when"]
    site.party.refuses.clear()
    site.skip(HOUR_S)
    assert site.party.accepted == {site.node.read("web", "db")} != {b"first"}
    assert not {"rotation_failed", "revocation_owed"} & site.findings().keys()


def test_command_that_tests_a_rotation_hook_prints_the_hooks_warning(site):
    site.party.result = HookResult(warning="Redis would not start")
    done = site.admin.shell.run("hook", "test", "party")
    assert done.code == 0
    assert done.stderr == "strongroom: Redis would not start\n"
