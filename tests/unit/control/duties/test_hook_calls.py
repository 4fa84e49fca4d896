"""What a rotation tells its hook about the secret's versions."""

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback
from tests.unit.control.duties.rotation_steps import rotate
from tests.unit.control.rotation_lab import RotationLab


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
