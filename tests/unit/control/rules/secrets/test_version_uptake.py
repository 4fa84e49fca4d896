"""An old password is revoked only after the agent reports that the program uses the new one."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.control.rules.rotations import rotation
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.api.service_specs import HealthDraft, UpdateDraft
from strongroom.cluster.protocol.notices import (
    COMMAND_RUNS,
    NOT_RESTARTED,
    OLD_ENVIRONMENT,
    RESTART_ADVICE,
    RESTART_FAILED,
    RESTARTING,
    SIGNAL_WAITS,
    UNPROVEN,
    read_notice,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.services import HeldVersion, with_notice
from tests.unit.control.rules.agent_reports import is_revoked, report, rotate, update_service
from tests.unit.control.rules.owners import RED, add_teams, expose, let_owner_decide

IN_ENVIRONMENT = f"{OLD_ENVIRONMENT} sh (process 7); {RESTART_ADVICE}"
UNDELIVERED = [SIGNAL_WAITS, NOT_RESTARTED, f"{IN_ENVIRONMENT}; no program handles SIGHUP"]


@pytest.mark.parametrize("canary", [0, 1])
@pytest.mark.parametrize("notice", [RESTARTING, UNPROVEN, COMMAND_RUNS, *UNDELIVERED])
async def test_old_password_is_valid_until_the_program_uses_the_new_one(rotating, notice, canary):
    await update_service(rotating, update=UpdateDraft(canary=canary))
    await rotate(rotating, notice)
    assert rotating.party.actions() == [HookAction.PREPARE]
    await report(rotating, "")
    assert is_revoked(rotating)


@pytest.mark.threat("T-198")
@pytest.mark.parametrize(
    ("notice", "canary"), [(RESTARTING, 0), (UNPROVEN, 0), (SIGNAL_WAITS, 0), (COMMAND_RUNS, 1)]
)
async def test_rotation_ends_after_a_timeout_if_the_program_has_not_switched(
    rotating, notice, canary
):
    await update_service(rotating, update=UpdateDraft(canary=canary, patience_s=90))
    await rotate(rotating, notice)
    await report(rotating, notice, after_s=89)
    assert rotating.rotation.step == "confirm"
    await report(rotating, notice, after_s=2)
    assert rotating.rotation.step == "done"
    assert is_revoked(rotating) is (notice == UNPROVEN)


@pytest.mark.threat("T-198")
async def test_old_password_is_revoked_after_30_seconds_if_a_program_restart_stays_unconfirmed(
    rotating,
):
    await update_service(rotating, health=HealthDraft(process=True))
    await report(rotating, "")
    await rotate(rotating, UNPROVEN)
    await report(rotating, UNPROVEN, after_s=29)
    assert not is_revoked(rotating)
    await report(rotating, UNPROVEN, after_s=2)
    assert is_revoked(rotating)


@pytest.mark.threat("T-198")
async def test_old_password_stays_valid_if_the_application_crashes_just_after_a_rotation(
    rotating,
):
    await update_service(rotating, health=HealthDraft(process=True))
    await report(rotating, "")
    await rotate(rotating, UNPROVEN)
    (status,) = rotating.control.view.task_statuses.values()
    await rotating.control.write(with_notice(status.record, read_notice(RESTART_FAILED)))
    await report(rotating, RESTART_FAILED)
    assert rotating.party.actions() == [HookAction.PREPARE]


@pytest.mark.parametrize("patience_s", [5, 300])
async def test_timeout_given_for_a_rotation_overrides_the_update_timeout_of_the_service(
    rotating, patience_s
):
    lab, change = rotating.control, PolicyChange(patience_s=patience_s)
    started = await lab.secrets.rotate(
        lab.context(), "db", SecretBytes(b"next"), policy=change, already_set=True
    )
    await report(rotating, RESTARTING)
    for after_s, state in ((patience_s - 1, "running"), (2, "finished")):
        await report(rotating, RESTARTING, after_s)
        assert lab.view.rollouts[started.body["rollout"]].record.state == state


@pytest.mark.parametrize("notice", [IN_ENVIRONMENT, IN_ENVIRONMENT.replace("sh ", "sh" * 56)[:200]])
async def test_old_password_stays_valid_while_an_earlier_agent_reports_it_in_an_environment(
    rotating, notice
):
    await rotate(rotating, notice)
    assert b"first" in rotating.party.accepted
    await report(rotating, "")
    assert is_revoked(rotating)


async def test_rotation_without_a_hook_does_not_wait_for_a_program_that_could_not_be_notified(
    rotating,
):
    await rotating.scheduled.set_schedule(rotating.control.context(), "db", ScheduleDraft(hook=""))
    await rotate(rotating, "no program handles SIGHUP")
    assert rotating.rotation.step == "done"


async def test_old_password_stays_valid_until_a_crashed_application_runs_again(rotating):
    await rotate(rotating, RESTART_FAILED, overlap_s=5.0)
    for notice in (RESTART_FAILED, RESTARTING, UNPROVEN):
        await report(rotating, notice, after_s=600)
    await rotating.scheduled.give_up(rotating.control.context(), "db")
    await report(rotating, RESTART_FAILED)
    assert b"first" in rotating.party.accepted
    assert [row["state"] for row in rotating.inspect_rotation()["revocations"]] == ["needs_program"]
    await report(rotating, "")
    assert is_revoked(rotating) is True
    assert rotating.findings() == []


@pytest.mark.threat("T-198")
@pytest.mark.parametrize("canary", [0, 1])
async def test_old_password_stays_valid_until_its_container_has_restarted(rotating, canary):
    await update_service(rotating, update=UpdateDraft(canary=canary))
    held = (HeldVersion(rotating.secret.id, 1, "container 0a1b"),)
    for _ in range(2):
        await rotate(rotating, f"{RESTARTING}; {NOT_RESTARTED}", held)
        await report(rotating, NOT_RESTARTED, after_s=3600, held=held)
        assert rotating.party.accepted == {b"first", rotating.value()}
    assert {stored.record.state for stored in rotating.control.view.rollouts.values()} == {
        "finished"
    }
    (owed,) = rotating.inspect_rotation()["revocations"]
    assert "container 0a1b" in owed["reason"]
    await report(rotating, "")
    assert is_revoked(rotating)
    assert rotating.findings() == []


async def test_urgent_rotation_does_not_wait_for_a_container_that_was_not_restarted(rotating):
    await rotate(rotating, NOT_RESTARTED, overlap_s=0.0)
    assert is_revoked(rotating)


@pytest.mark.parametrize("canary", [0, 1])
async def test_crashed_program_does_not_block_the_next_rotation(rotating, canary):
    await update_service(rotating, update=UpdateDraft(canary=canary))
    await rotate(rotating, RESTART_FAILED)
    await rotate(rotating, RESTART_FAILED)
    assert rotating.secret.primary.number == 3
    assert rotating.party.accepted == {b"first", rotating.value(3)}
    await report(rotating, "")
    assert is_revoked(rotating)


async def test_rollback_after_a_failed_program_restart_revokes_the_new_password(rotating):
    lab = rotating.control
    await rotate(rotating, RESTART_FAILED)
    back = await lab.versions.rollback(lab.context(), "db", Rollback())
    await report(rotating, "")
    assert rotating.party.accepted == {b"first"}
    assert back.body["restored_by_hook"]


async def test_old_password_of_a_crashed_application_stays_valid_if_the_secret_files_disappear(
    rotating,
):
    lab = rotating.control
    await rotate(rotating, RESTART_FAILED)
    (status,) = lab.view.task_statuses.values()
    await lab.write(replace(status.record, mounted=(), notice_codes=()))
    await lab.run_rounds(lab.duty(), rounds=1)
    await report(rotating, UNPROVEN, after_s=600)
    assert b"first" in rotating.party.accepted


async def test_failed_confirm_hook_rolls_the_rotation_back_even_if_the_program_crashed(rotating):
    rotating.party.refuses.add(HookAction.CONFIRM)
    await rotating.start()
    for _ in range(rotation.ATTEMPTS):
        await report(rotating, RESTART_FAILED, after_s=40)
    assert rotating.value() == b"first"
    assert is_revoked(rotating) is True


@pytest.mark.parametrize(("action", "primary"), [("continue", 2), ("rollback", 1)])
async def test_on_failure_option_decides_whether_a_failed_program_restart_undoes_a_rotation(
    rotating, action, primary
):
    await rotate(rotating, RESTART_FAILED, on_failure=action)
    assert rotating.secret.primary.number == primary
    assert is_revoked(rotating) is True


async def test_rollout_continues_if_an_application_crashes_after_being_updated_successfully(
    rotating,
):
    lab = rotating.control
    other = await lab.join("n2")
    await update_service(rotating, global_=True)
    await lab.set_node_state(other, NodeState.DOWN)
    await rotate(rotating, "")
    await report(rotating, RESTART_FAILED)
    assert lab.view.rollouts[rotating.rotation.rollout].record.state == "running"


@pytest.mark.threat("T-198")
async def test_program_that_never_runs_holds_only_the_last_password_that_worked(rotating):
    for _ in range(4):
        due_in_s = rotating.secret.schedule.next_at - rotating.control.clock.now_s()
        await report(rotating, RESTART_FAILED, after_s=due_in_s + 1)
    assert rotating.party.accepted == {b"first", rotating.value(5)}


@pytest.mark.threat("T-198")
@pytest.mark.parametrize("notice", [RESTARTING, RESTART_FAILED])
@pytest.mark.parametrize("reason", ["urgent", "exposed", "owner decides"])
async def test_urgent_password_revocation_does_not_wait_for_the_application_to_restart(
    rotating, notice, reason
):
    if reason == "exposed":
        await expose(rotating.control)
    elif reason == "owner decides":
        await add_teams(rotating.control)
        await update_service(rotating, labels=RED)
        await let_owner_decide(rotating.control)
    await rotate(rotating, notice, overlap_s=0.0 if reason == "urgent" else None)
    assert is_revoked(rotating)


@pytest.mark.control("T-198", without="cluster/control/rules/secrets/versions.py::has_leaked")
async def test_application_crash_would_delay_an_urgent_password_revocation_if_urgency_were_ignored(
    rotating, monkeypatch
):
    await rotate(rotating, RESTART_FAILED, overlap_s=0.0)
    assert is_revoked(rotating)
    await report(rotating, "")
    monkeypatch.setattr(
        "strongroom.cluster.control.rules.secrets.versions.has_leaked", lambda *_: False
    )
    await rotate(rotating, RESTART_FAILED, overlap_s=0.0)
    assert rotating.value(2) in rotating.party.accepted
