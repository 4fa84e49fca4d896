"""After a backup is restored, no task is moved and no password changed until the nodes are back."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.control.rules.exposure.eviction_report import eviction_outcomes
from strongroom.cluster.control.rules.recovery import restored
from strongroom.cluster.control.rules.rotations import reports
from strongroom.cluster.manager.storage.migration import NewIncarnation
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.deliveries import RolloutState
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.secrets import VersionState
from strongroom.cluster.store.steps import Remove, Write
from tests.unit.control.duties.rotation_steps import rotate_with_overlap
from tests.unit.control.lab import ADMIN, MANAGER, ControlLab
from tests.unit.control.restored_lab import admit, begin_incarnation
from tests.unit.control.rollout_lab import Fleet
from tests.unit.control.rotation_lab import EVERY_S, RotationLab


async def test_after_a_restore_a_node_keeps_its_tasks_until_a_minute_after_it_is_readmitted(
    lab: ControlLab,
):
    late = await lab.join("late")
    await lab.create_service("web")
    await lab.run_rounds(lab.duty())
    early = await lab.join("early")
    await begin_incarnation(lab)
    duty = lab.duty()
    await admit(lab, early)
    await lab.set_node_state(early, NodeState.READY)

    async def placed_after(seconds: float) -> set[str]:
        await lab.run_rounds(duty)
        lab.clock.advance(seconds)
        await lab.run_rounds(duty)
        return lab.get_placed_nodes("web")

    assert await placed_after(EVERY_S) == {"late"}
    await admit(lab, late)
    assert await placed_after(DOWN_AFTER_S - 1) == {"late"}
    assert await placed_after(1) == {"early"}
    assert not restored.has_awaited_nodes(lab.view)


async def test_rollout_in_progress_survives_a_restore_from_backup(lab: ControlLab):
    fleet = Fleet(lab)
    await fleet.set_up()
    rollout = await fleet.rotate()
    await begin_incarnation(lab)
    lab.clock.advance(EVERY_S)
    await fleet.run_placement()
    for node_id in fleet.nodes:
        await admit(lab, node_id)
        await lab.set_node_state(node_id, NodeState.READY)
        await fleet.run_placement()
        assert lab.view.rollouts[rollout].record.state is RolloutState.RUNNING
    assert fleet.list_assigned_versions() == [1, 1, 2]


async def run_restore_drill(lab: ControlLab) -> tuple[RotationLab, set[bytes]]:
    """Simulate an admin rehearsing a restore, from a backup made while a secret's old and new
    passwords were both valid.

    After the restore, replace the cluster's node, migrate the store, request a rotation, and run
    the background jobs for twelve rotation intervals. Return the test cluster and the passwords
    that the external system accepted before the restore.
    """
    rotating = RotationLab(lab)
    await rotating.initialise()
    await rotate_with_overlap(rotating)
    accepted = set(rotating.party.accepted)
    await begin_incarnation(lab)
    await lab.nodes.remove(lab.context(), "n1")
    rotating.node_id = await lab.join("of-the-drill")
    await begin_incarnation(lab, is_restore=False, is_complete=True)
    await rotating.start(overlap_s=0.0)
    duty = rotating.duty()
    for _ in range(12):
        lab.clock.advance(EVERY_S)
        await lab.run_rounds(lab.duty())
        await duty.round()
    return rotating, accepted


@pytest.mark.threat("T-135")
async def test_rehearsing_a_restore_changes_no_password_in_the_external_system(lab: ControlLab):
    rotating, accepted = await run_restore_drill(lab)
    assert rotating.party.accepted == accepted
    assert not restored.may_resume(lab.view)
    await lab.store.commit(Write((Remove(lab.view.names[restored.PAUSE_ID]),)))
    await rotating.carry_out()
    assert b"first" not in rotating.party.accepted


@pytest.mark.control("T-135", without="cluster/control/rules/recovery/restored.py::is_paused")
async def test_restore_rehearsal_would_revoke_live_passwords_if_rotations_were_not_paused(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    rotating, accepted = await run_restore_drill(lab)
    assert rotating.party.accepted == accepted
    monkeypatch.setattr(restored, "is_paused", lambda _view: False)
    await rotating.carry_out()
    assert accepted - rotating.party.accepted


@pytest.mark.parametrize("is_restore", [True, False], ids=["restore", "recovery"])
async def test_password_rotation_waits_for_nodes_to_rejoin_after_a_restore_or_quorum_recovery(
    lab: ControlLab, is_restore: bool
) -> None:
    rotating = RotationLab(lab)
    await rotating.initialise()
    await rotate_with_overlap(rotating)
    await begin_incarnation(lab, is_restore=is_restore)
    lab.clock.advance(2 * EVERY_S)
    await rotating.carry_out(step_s=40)
    assert rotating.secret.primary.number == 2
    assert rotating.state(1) == VersionState.ACTIVE
    assert b"first" in rotating.party.accepted
    await admit(lab, rotating.node_id)
    await lab.set_node_state(rotating.node_id, NodeState.READY)
    assert restored.may_resume(lab.view)
    await lab.store.commit(Write((Remove(lab.view.names[restored.PAUSE_ID]),)))
    await rotating.carry_out(step_s=40)
    assert rotating.secret.primary.number > 2
    assert b"first" not in rotating.party.accepted


async def test_after_a_quorum_recovery_a_revocation_waits_for_a_node_without_a_known_task(
    lab: ControlLab,
) -> None:
    """The lost writes may have placed a task with the secret on that node."""
    rotating = RotationLab(lab)
    await rotating.initialise()
    await rotate_with_overlap(rotating)
    idle = await lab.join("idle")
    await lab.set_node_state(idle, NodeState.READY)
    await begin_incarnation(lab, is_restore=False)
    await lab.set_node_state(rotating.node_id, NodeState.READY)
    assert not restored.is_on_awaited_node(lab.view, rotating.secret.id)
    lab.clock.advance(2 * EVERY_S)
    await rotating.carry_out(step_s=40)
    assert rotating.secret.primary.number == 2
    assert b"first" in rotating.party.accepted
    assert not restored.may_resume(lab.view)
    await lab.set_node_state(idle, NodeState.READY)
    assert restored.may_resume(lab.view)


async def test_pause_after_a_quorum_recovery_does_not_hold_up_an_urgent_rotation(lab: ControlLab):
    rotating = RotationLab(lab)
    await rotating.initialise()
    idle = await lab.join("idle")
    await lab.set_node_state(idle, NodeState.READY)
    await begin_incarnation(lab, is_restore=False)
    await lab.set_node_state(rotating.node_id, NodeState.READY)
    await rotating.start(overlap_s=0.0)
    await rotating.carry_out(step_s=40)
    assert restored.is_paused(lab.view)
    assert rotating.secret.primary.number > 1
    assert b"first" not in rotating.party.accepted


async def test_quorum_recovery_is_no_drill_but_the_restore_of_its_backup_may_be(lab: ControlLab):
    await begin_incarnation(lab, is_restore=False)
    assert not restored.may_be_drill(lab.view)
    await begin_incarnation(lab)
    assert restored.may_be_drill(lab.view)


async def test_status_explains_that_an_overdue_rotation_is_paused_after_a_restore(lab: ControlLab):
    rotating = RotationLab(lab)
    await rotating.initialise()
    await begin_incarnation(lab, is_restore=True)
    lab.clock.advance(2 * EVERY_S)
    await rotating.carry_out(step_s=40)
    (finding,) = reports.findings(lab.view, ADMIN, lab.clock.now_s(), lambda _hook: None)
    assert "overdue" in finding["why"]
    assert "paused after a restore or recovery" in finding["why"]


async def test_store_migration_does_not_pause_scheduled_rotations(lab: ControlLab) -> None:
    rotating = RotationLab(lab)
    await rotating.initialise()
    await begin_incarnation(lab, is_restore=False, is_complete=True)
    lab.clock.advance(EVERY_S)
    await rotating.carry_out(step_s=40)
    assert rotating.secret.primary.number == 2


async def test_rotation_that_a_restore_has_paused_names_the_step_that_resumes_it(lab: ControlLab):
    rotating = RotationLab(lab)
    await rotating.initialise()
    await begin_incarnation(lab)
    await rotating.start(overlap_s=0.0)

    def report():
        secret, now_s = rotating.secret, lab.clock.now_s()
        (row,) = eviction_outcomes(lab.view, {secret.id: [secret.primary.number]}, now_s)
        return row

    assert (
        "backup lost --resume" in rotating.scheduled.inspect(ADMIN, rotating.secret.name)["paused"]
    )
    assert report()["is_paused"]
    assert "`strongroom backup lost --resume`" in report()["detail"]
    await lab.store.commit(Write((Remove(lab.view.names[restored.PAUSE_ID]),)))
    assert (report()["outcome"], report().get("is_paused")) == ("rotating", None)


@pytest.mark.parametrize(
    "restored_after_s", [0.2, -3600], ids=["in the same second", "with a clock that is behind"]
)
async def test_version_in_the_backup_never_counts_as_a_replacement_for_a_lost_one(
    lab: ControlLab, restored_after_s: float
):
    def get(name: str):
        return lab.view.secret_by_name(name).record

    def is_new(name: str) -> bool:
        return restored.is_new_version(lab.view, get(name).primary)

    lab.clock.advance(1.5 - lab.clock.now_s() % 1)
    await lab.create_secret("old")
    lab.clock.jump(lab.clock.now() + timedelta(seconds=restored_after_s))
    new = NewIncarnation(SimpleNamespace(manager_id=MANAGER), "", lab.clock, lab.entropy, False)
    await new.begin_in(lab.store, lambda _view, steps: Write(tuple(steps)))

    assert not is_new("old")
    assert not restored.is_replaced(lab.view, get("old"), lost_number=2)
    lab.clock.advance(0.1)
    if restored_after_s > 0:
        await lab.create_secret("later")
        assert is_new("later")
    lab.clock.advance(2)
    assert not restored.is_inherited(lab.view, lab.clock.now_s()), "a new request must not wait"
    await lab.secrets.rotate(lab.context(), "old", SecretBytes(b"next"))
    assert is_new("old")
