"""What a rotation tells its hook about the secret's versions."""

import pytest

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback
from tests.unit.control.duties.rotation_steps import rotate
from tests.unit.control.rotation_lab import EVERY_S, RotationLab
from tests.unit.control.rules.owners import expose


async def test_hook_is_told_that_the_previous_version_is_revoked_after_a_rollback_to_it(
    rotating: RotationLab,
) -> None:
    await rotate(rotating, overlap_s=0.0)
    lab, scheduled = rotating.control, rotating.scheduled
    hook = hook_of(lab.view.secret_by_name("db").record)
    await scheduled.set_schedule(lab.context(), "db", ScheduleDraft(hook=""))
    await lab.versions.rollback(lab.context(), "db", Rollback(version=1))
    await scheduled.set_schedule(lab.context(), "db", ScheduleDraft(hook=hook))
    await rotating.carry_out(moves=3)
    await rotate(rotating)
    prepared = [
        (call.previous, call.is_previous_revoked)
        for call in rotating.party.calls
        if call.action is HookAction.PREPARE
    ]
    assert prepared == [(1, False), (1, True)]


@pytest.mark.parametrize("reason", ["routine", "urgent", "exposed"])
async def test_hook_is_told_whether_the_rotation_can_wait_for_a_repair(
    rotating: RotationLab, reason: str
) -> None:
    if reason == "exposed":
        await expose(rotating.control)
        rotating.control.clock.advance(EVERY_S + 1)  # the schedule starts no urgent rotation
    else:
        await rotating.start(overlap_s=0.0 if reason == "urgent" else None)
    await rotating.carry_out(step_s=10)
    assert rotating.party.calls[0].is_routine is (reason == "routine")
