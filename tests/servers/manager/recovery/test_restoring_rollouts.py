"""A backup preserves the progress of a large rollout, which is stored in separate records."""

import dataclasses

from msgspec.structs import replace

from strongroom.cluster.control.rules.rollouts.target_states import released
from strongroom.cluster.store.records.deliveries import RolloutKind, RolloutRecord, RolloutTarget
from strongroom.cluster.store.records.services import UpdatePolicy
from strongroom.cluster.store.rollout_journal import FEW_TARGETS
from strongroom.cluster.store.steps import Create, Write
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    build_request,
    config,
    create_backup,
    restore,
    upload_backup,
)

__all__ = ["config"]


async def test_restore_preserves_progress_of_large_rollout(config, tmp_path, monkeypatch):
    async def no_round(*_):
        """Do nothing. This stub replaces the background job that advances rollouts, which would
        otherwise notice that the tasks in the test's rollout do not exist.
        """

    monkeypatch.setattr("strongroom.cluster.control.duties.rollouts.RolloutDuty.round", no_round)
    rollout = RolloutRecord(
        id="r", what=RolloutKind.SERVICE, name="web", service_id="s", policy=UpdatePolicy(),
        targets=tuple(RolloutTarget("s", f"n{number}") for number in range(FEW_TARGETS + 1)),
        started_at=1.0, started_by="test",
    )  # fmt: skip
    async with run_manager(config) as manager:
        await upload_backup(manager)
        await restore(manager, build_request())
        store = manager.serving().store
        await store.commit(Write((Create(rollout),)))
        for place in range(3):
            stored = store.view.rollouts["r"]
            targets = list(stored.record.targets)
            targets[place] = released(targets[place], 2.0)
            after = replace(stored.record, targets=tuple(targets))
            await store.commit(Write(tuple(store.view.rollout_steps.write(stored, after))))
        backup = await create_backup(manager, tmp_path / "backup")
    (tmp_path / "other").mkdir(mode=0o700)
    async with run_manager(dataclasses.replace(config, data_dir=tmp_path / "other")) as manager:
        await upload_backup(manager, backup.read_bytes())
        await restore(manager, build_request())
        view = manager.serving().store.view
        assert view.rollouts["r"].record == replace(after, steps=3)
        assert view.faults == ()
