"""A failure that an earlier release stored as a sentence still counts after the upgrade."""

from msgspec.structs import replace

from strongroom.cluster.control.rules.secrets.last_good import find_protected
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.notices import RESTART_FAILED
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.control.rules.agent_reports import rotate


async def test_crash_from_before_the_upgrade_still_protects_the_last_good_version(lab):
    db = RotationLab(lab)
    await db.initialise(hook="")
    await rotate(db, RESTART_FAILED)
    (status,) = (stored.record for stored in lab.view.task_statuses.values())
    rollout = lab.view.rollouts[db.rotation.rollout].record
    old_target = replace(rollout.targets[0], before=1, owes_proof=False, failure=None)
    await lab.write(replace(status, notice_codes=(), on_change_error=RESTART_FAILED))
    await lab.write(replace(rollout, targets=(old_target,)))

    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    assert lab.view.task_statuses[status.id].record == status
    assert lab.view.rollouts[rollout.id].record == rollout
    assert find_protected(lab.view, db.secret) == 1
