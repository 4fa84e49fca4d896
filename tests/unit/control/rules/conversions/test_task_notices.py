"""A failure that an earlier release stored as a sentence still counts after the upgrade."""

from msgspec.structs import replace

from strongroom.cluster.control.rules.secrets.last_good import find_protected
from strongroom.cluster.control.rules.services.verdicts import judge
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.notices import NOT_ASKED, RESTART_FAILED
from strongroom.cluster.store.records.services import Health
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.control.rules.agent_reports import rotate


async def test_check_that_was_skipped_before_the_upgrade_does_not_count_as_passed(lab):
    await RotationLab(lab).initialise(hook="")
    (status,) = (stored.record for stored in lab.view.task_statuses.values())
    await lab.write(replace(status, healthy=True, health_detail=f"{NOT_ASKED}a signing policy"))
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    assert judge(lab.view.task_statuses[status.id].record, Health()).health == "unknown"


async def test_crash_from_before_the_upgrade_still_protects_the_last_good_version(lab):
    db = RotationLab(lab)
    await db.initialise(hook="")
    await rotate(db, RESTART_FAILED)
    (status,) = (stored.record for stored in lab.view.task_statuses.values())
    rollout = lab.view.rollouts[db.rotation.rollout].record
    old_target = replace(
        rollout.targets[0], before=1, owes_proof=False, failure=None, has_crashed=False
    )
    await lab.write(replace(status, notice_codes=(), on_change_error=RESTART_FAILED))
    await lab.write(replace(rollout, targets=(old_target,)))

    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    assert lab.view.task_statuses[status.id].record == status
    assert lab.view.rollouts[rollout.id].record.targets[0].failure == rollout.targets[0].failure
    assert find_protected(lab.view, db.secret) == 1
