"""The tasks of an earlier release's rollouts mean the same after the upgrade."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.store.records.deliveries import RolloutKind, RolloutRecord, RolloutTarget
from strongroom.cluster.store.steps import Create, Write

WAITING = RolloutTarget("web", "n1")
RELEASED = replace(WAITING, released_at=1.0)


async def convert(lab, what, target):
    rollout = RolloutRecord(
        id="old",
        what=what,
        name="db",
        targets=(target,),
        started_at=1.0,
        started_by="alice",
        before_version=1 if what is RolloutKind.ROTATE else None,
    )
    await lab.store.commit(Write((Create(rollout),)))
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    converted = lab.view.rollouts["old"]
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    assert lab.view.rollouts["old"] is converted
    return converted.record.targets[0]


@pytest.mark.parametrize(
    ("what", "target", "before", "fields"),
    [
        (RolloutKind.SERVICE, WAITING, 2, {"held_spec": 2}),
        (RolloutKind.ROTATE, WAITING, 2, {"held_version": 2, "owes_proof": True}),
        (RolloutKind.ROTATE, WAITING, 1, {"owes_proof": True}),
        (RolloutKind.ROTATE, RELEASED, 2, {"owes_proof": True}),
        (RolloutKind.ROTATE, RELEASED, 0, {"owes_proof": True, "failed_earlier": True}),
        (RolloutKind.ROTATE, RELEASED, None, {}),
    ],
)
async def test_each_meaning_of_the_old_number_gets_its_field(lab, what, target, before, fields):
    assert await convert(lab, what, replace(target, before=before)) == replace(target, **fields)
