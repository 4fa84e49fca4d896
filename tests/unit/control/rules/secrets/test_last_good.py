"""The last version that worked outlasts the failures of newer ones, unless an operator objects."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.rollouts.proofs import LATE_CRASH_S
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.control.rules.rotations.rotation import ATTEMPTS, hook_knows_version
from strongroom.cluster.control.rules.secrets import leaks
from strongroom.cluster.control.rules.secrets.versions import with_version
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.secrets import Prune, Rollback, VersionTerms
from strongroom.cluster.protocol.api.service_specs import UpdateDraft
from strongroom.cluster.protocol.notices import NOT_RUN, RESTART_FAILED
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import ADMIN
from tests.unit.control.rotation_lab import EVERY_S, RotationLab
from tests.unit.control.rules.agent_reports import is_revoked, report, rotate, update_service


@pytest.fixture
async def unhooked(lab):
    rotating = RotationLab(lab)
    await rotating.initialise(hook="")
    return rotating


async def rotate_in_turn(rotating, *notices):
    for notice in notices:
        rotating.control.clock.advance(1)
        await rotate(rotating, notice)


async def roll_back(rotating, notice="", to=None):
    lab = rotating.control
    lab.clock.advance(1)
    done = await lab.versions.rollback(lab.context(), "db", Rollback(version=to))
    await report(rotating, notice, after_s=1)
    return done.body["version"]


def get_suggestion(rotating):
    return rotating.control.versions.list(ADMIN, "db").get("rollback_version")


@pytest.mark.parametrize("later", [RESTART_FAILED, NOT_RUN])
async def test_plain_rollback_returns_to_the_last_good_version_and_a_second_undoes_it(
    unhooked, later
):
    await rotate_in_turn(unhooked, RESTART_FAILED, later, later)
    assert get_suggestion(unhooked) == 1
    assert await roll_back(unhooked) == 1
    assert unhooked.value() == b"first"
    assert await roll_back(unhooked, RESTART_FAILED) == 4
    assert get_suggestion(unhooked) == 1


async def test_rollback_to_another_failed_version_keeps_the_last_good_one(unhooked):
    await rotate_in_turn(unhooked, RESTART_FAILED, RESTART_FAILED)
    await roll_back(unhooked, RESTART_FAILED, to=2)
    assert unhooked.value(1) == b"first"


async def test_last_good_value_does_not_displace_a_value_that_was_never_tried(unhooked):
    await rotate_in_turn(unhooked, RESTART_FAILED, NOT_RUN, NOT_RUN)
    assert [number for number in (1, 2, 3) if unhooked.value(number)] == [1, 3]
    await report(unhooked, "")
    assert [number for number in (1, 2, 3) if unhooked.value(number)] == [3]


async def test_later_crash_is_not_blamed_on_a_version_that_has_worked(unhooked):
    await rotate_in_turn(unhooked, RESTART_FAILED, NOT_RUN)
    await report(unhooked, "")
    await report(unhooked, RESTART_FAILED, after_s=LATE_CRASH_S)
    await rotate_in_turn(unhooked, RESTART_FAILED, RESTART_FAILED)
    assert await roll_back(unhooked) == 3


async def test_operator_can_prune_the_last_good_value_only_by_naming_a_number(unhooked):
    lab = unhooked.control
    await rotate_in_turn(unhooked, RESTART_FAILED, NOT_RUN, NOT_RUN)
    await lab.versions.prune(lab.context(), "db", Prune())
    assert unhooked.value(1) == b"first"
    await lab.versions.prune(lab.context(), "db", Prune(keep=1))
    assert unhooked.value(1) is None


async def test_secret_that_keeps_no_values_does_not_keep_the_last_good_one(unhooked):
    lab = unhooked.control
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=0))
    await rotate_in_turn(unhooked, RESTART_FAILED, RESTART_FAILED)
    assert unhooked.value(1) is None


async def test_value_from_before_an_urgent_rotation_is_never_suggested(unhooked):
    lab = unhooked.control
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=5))
    await rotate_in_turn(unhooked, RESTART_FAILED, RESTART_FAILED)
    await rotate(unhooked, RESTART_FAILED, overlap_s=0.0)
    await rotate_in_turn(unhooked, RESTART_FAILED)
    assert get_suggestion(unhooked) is None


async def test_staged_rollout_can_deliver_a_last_good_version_that_had_retired(unhooked):
    await rotate_in_turn(unhooked, RESTART_FAILED, RESTART_FAILED)
    assert unhooked.state(1) == "retired"
    lab, staged = unhooked.control, PolicyChange(canary=1)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"next"), policy=staged)
    await report(unhooked, RESTART_FAILED)
    assert unhooked.state(1) == "active"


@pytest.mark.parametrize("canary", [0, 1])
async def test_hook_is_told_to_restore_the_last_good_version(rotating, canary):
    await update_service(rotating, update=UpdateDraft(canary=canary))
    await rotate_in_turn(rotating, RESTART_FAILED, RESTART_FAILED)
    assert hook_knows_version(rotating.control.view, rotating.secret, 1)  # so a deployer may
    await roll_back(rotating)
    calls = [call for call in rotating.party.calls if call.action is not HookAction.CONFIRM]
    assert [(call.action, call.previous) for call in calls] == [
        ("prepare", 1),
        ("prepare", 2),
        ("retire", 2),
        ("rollback", 1),
    ]
    assert calls[-1].operation == calls[1].operation
    assert rotating.party.accepted == {b"first"}


async def test_removing_the_failed_service_lets_the_hook_revoke_the_last_good_password(rotating):
    lab = rotating.control
    await rotate_in_turn(rotating, RESTART_FAILED, NOT_RUN)
    assert b"first" in rotating.party.accepted
    await lab.services.remove(lab.context(), "web")
    await lab.run_rounds(lab.duty())
    await rotating.duty().round()
    assert is_revoked(rotating)


@pytest.fixture
def any_rollback(monkeypatch):
    """Allow a revoked primary version, as a rollback in an earlier release could leave one."""
    monkeypatch.setattr(leaks, "check_rollback", lambda *_, **__: None)


@pytest.mark.threat("T-151")
@pytest.mark.usefixtures("any_rollback")
async def test_failed_rotation_does_not_return_to_a_revoked_password(rotating):
    await rotate_in_turn(rotating, "")
    await roll_back(rotating)
    rotating.party.refuses.add(HookAction.CONFIRM)
    await rotating.start()
    for _ in range(ATTEMPTS):
        await report(rotating, "", after_s=40)
    assert rotating.rotation.step == "failed"
    assert rotating.secret.primary.number == 3
    assert rotating.value() in rotating.party.accepted


@pytest.mark.usefixtures("any_rollback")
async def test_hook_is_not_told_to_restore_a_revoked_password(rotating):
    await rotate_in_turn(rotating, "")
    await roll_back(rotating)
    rotating.party.locks_out = True
    await rotate_in_turn(rotating, "")
    assert HookAction.ROLLBACK not in rotating.party.actions()
    rotating.party.locks_out = False
    await rotate_in_turn(rotating, "")
    assert is_revoked(rotating)


@pytest.mark.parametrize("need", ["none", "exposed", "revoked", "queued"])
@pytest.mark.usefixtures("any_rollback")
async def test_rollback_postpones_an_overdue_schedule_unless_a_rotation_is_needed(rotating, need):
    lab = rotating.control
    await update_service(rotating, update=UpdateDraft(canary=1))
    await rotate_in_turn(rotating, RESTART_FAILED)
    if need == "revoked":
        await rotate_in_turn(rotating, RESTART_FAILED)
    await report(rotating, RESTART_FAILED, after_s=2 * EVERY_S)
    due_s = rotating.secret.schedule.next_at
    if need == "exposed":
        first = replace(rotating.secret.versions[0], exposed_at=1.0, exposed_by="n9")
        await lab.write(with_version(rotating.secret, first))
    elif need == "queued":
        await rotating.start()
    to = Rollback(version=2 if need == "revoked" else 1)
    await lab.versions.rollback(lab.context(), "db", to)
    expected_s = lab.clock.now_s() + EVERY_S if need == "none" else due_s
    assert rotating.secret.schedule.next_at == expected_s
