"""Tests staged rollouts on a real store: canaries, groups, pauses and rollbacks."""

import msgspec
import pytest

from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.protocol.api.service_specs import HealthDraft, UpdateDraft
from strongroom.cluster.protocol.errors import Conflict, NotFound, PermissionDenied
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.deliveries import (
    RolloutKind,
    RolloutRecord,
    RolloutState,
    RolloutTarget,
    TargetState,
)
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.secrets import VersionState
from strongroom.cluster.store.records.services import FailureAction
from tests.unit.control.lab import ADMIN, DEPLOYER, ControlLab, build_operator
from tests.unit.control.rollout_lab import CANARY, Fleet


async def test_rotation_reaches_the_canary_first_then_one_node_at_a_time(fleet: Fleet) -> None:
    await fleet.set_up()
    rollout = await fleet.rotate()
    seen = [fleet.list_assigned_versions()]
    while fleet.rollout(rollout).finished_at is None:
        await fleet.report()
        seen.append(fleet.list_assigned_versions())
    assert seen[0] == [1, 1, 2]
    assert [1, 2, 2] in seen
    assert seen[-1] == [2, 2, 2]
    assert fleet.rollout(rollout).state is RolloutState.FINISHED


async def test_rotation_without_update_policy_reaches_all_nodes_at_once(fleet: Fleet) -> None:
    await fleet.set_up(UpdateDraft())
    rollout = await fleet.rotate()
    assert fleet.list_assigned_versions() == [2, 2, 2]
    assert fleet.rollout(rollout).policy is None
    with pytest.raises(Conflict, match="secret rollback db"):
        await fleet.actions.pause(fleet.lab.context(), rollout)


async def test_rotation_can_override_the_update_policy_with_a_canary(fleet: Fleet) -> None:
    await fleet.set_up(UpdateDraft())
    await fleet.rotate(PolicyChange(canary=1))
    assert fleet.list_assigned_versions() == [1, 1, 2]


async def test_canary_error_rolls_the_secret_back(fleet: Fleet) -> None:
    """The canary is the task that gets a new secret version first. If it reports an error, all
    nodes are assigned the old version again, and the new version is retired. Both happen in the
    transaction that starts the rollback.
    """
    await fleet.set_up()
    rollout = await fleet.rotate()
    canary = fleet.find_canary()
    await fleet.lab.report_mounted("app", canary, {"db": 1}, error="no space")
    await fleet.run_placement()
    record = fleet.rollout(rollout)
    assert record.state == RolloutState.ROLLING_BACK
    assert record.reason == f"app on {get_node_name(fleet, canary)}: no space"
    assert fleet.list_assigned_versions() == [1, 1, 1]
    assert fleet.version_states() == {1: VersionState.PRIMARY, 2: VersionState.RETIRED}
    await fleet.report()
    assert fleet.rollout(rollout).state is RolloutState.ROLLED_BACK


def get_node_name(fleet: Fleet, node: NodeId) -> str:
    stored = fleet.lab.view.nodes.get(node)
    assert stored is not None
    return stored.record.name


async def test_unhealthy_canary_pauses_the_rollout_until_it_is_resumed(fleet: Fleet) -> None:
    draft = UpdateDraft(on_failure="pause").over(CANARY)
    await fleet.set_up(draft, health=HealthDraft(process=True))
    rollout = await fleet.rotate()
    canary = fleet.find_canary()
    await fleet.report(canary, healthy=False, health_detail="exit status 1")
    assert fleet.rollout(rollout).state is RolloutState.PAUSED
    assert "exit status 1" in fleet.rollout(rollout).reason
    await fleet.report(*(node for node in fleet.nodes if node != canary), healthy=True)
    assert fleet.list_assigned_versions() == [1, 1, 2]
    await fleet.report(canary, healthy=True)
    await fleet.actions.resume(fleet.lab.context(), rollout)
    await fleet.run_placement()
    assert fleet.list_assigned_versions() == [1, 2, 2]


async def test_paused_rollout_can_be_rolled_back_manually(fleet: Fleet) -> None:
    draft = UpdateDraft(on_failure="pause").over(CANARY)
    await fleet.set_up(draft)
    rollout = await fleet.rotate()
    await fleet.actions.pause(fleet.lab.context(), rollout)
    with pytest.raises(Conflict, match="paused, not running"):
        await fleet.actions.pause(fleet.lab.context(), rollout)
    await fleet.report()
    assert fleet.list_assigned_versions() == [1, 1, 2]
    await fleet.roll_back(rollout)
    assert fleet.list_assigned_versions() == [1, 1, 1]
    await fleet.report()
    assert fleet.rollout(rollout).state is RolloutState.ROLLED_BACK
    with pytest.raises(Conflict, match="rolled_back, not paused"):
        await fleet.actions.resume(fleet.lab.context(), rollout)
    with pytest.raises(NotFound):
        await fleet.actions.resume(fleet.lab.context(), "no-such-rollout")


async def test_rollout_rolls_back_when_the_canary_does_not_report_in_time(fleet: Fleet) -> None:
    await fleet.set_up(UpdateDraft(patience_s=20.0).over(CANARY))
    rollout = await fleet.rotate()
    fleet.lab.clock.advance(19.0)
    await fleet.run_placement()
    assert fleet.rollout(rollout).state is RolloutState.RUNNING
    fleet.lab.clock.advance(1.0)
    await fleet.run_placement()
    assert fleet.rollout(rollout).state is RolloutState.ROLLED_BACK
    assert fleet.rollout(rollout).reason.endswith("its files are not in place")


async def test_rollout_skips_a_down_node_and_names_it(fleet: Fleet) -> None:
    """A node that is down must not block a secret's rollout. The finished rollout reports which
    node it skipped, and that node gets the new version when it reconnects.
    """
    await fleet.set_up()
    away = fleet.nodes[0]
    await fleet.lab.set_node_state(away, NodeState.DOWN)
    rollout = await fleet.rotate()
    here = fleet.nodes[1:]
    assert fleet.get_assigned_version(away) == 1
    for _ in range(4):
        await fleet.report(*here)
    record = fleet.rollout(rollout)
    assert record.state == RolloutState.FINISHED
    assert record.reason == "left behind: app on n0"
    assert fleet.list_assigned_versions() == [2, 2, 2]


async def test_down_nodes_are_not_chosen_as_canaries(fleet: Fleet) -> None:
    await fleet.set_up()
    for node in fleet.nodes[:2]:
        await fleet.lab.set_node_state(node, NodeState.DOWN)
    await fleet.rotate()
    assert fleet.find_canary() == fleet.nodes[2]


async def test_failed_rollout_returns_all_nodes_to_the_last_fully_deployed_secret_version(
    fleet: Fleet,
):
    """The rollout of a secret's version 3 starts while version 2 has reached only one node. That
    node keeps version 2 until its turn comes. If version 3 fails, all nodes must return to version
    1, the last one that was rolled out completely.
    """
    await fleet.set_up()
    first = await fleet.rotate()
    canary = fleet.find_canary()
    await fleet.lab.secrets.rotate(fleet.lab.context(), "db", SecretBytes(b"three"))
    assert fleet.list_assigned_versions() == [1, 1, 2]
    assert fleet.rollout(first).state is RolloutState.SUPERSEDED
    await fleet.run_placement()
    newest = next(
        s.record for s in fleet.lab.view.rollouts.values() if s.record.finished_at is None
    )
    assert newest.before_version == 1
    new_canary = fleet.find_canary()
    assert fleet.list_assigned_versions() == ([1, 1, 3] if new_canary == canary else [1, 2, 3])
    await fleet.lab.report_mounted("app", new_canary, {"db": 1}, error="refused")
    await fleet.run_placement()
    assert fleet.list_assigned_versions() == [1, 1, 1]


async def test_new_node_gets_the_old_version_until_the_canary_has_passed(fleet: Fleet) -> None:
    await fleet.set_up()
    await fleet.rotate()
    early = await fleet.lab.join("n3")
    await fleet.run_placement()
    assert fleet.get_assigned_version(early) == 1
    await fleet.report(*fleet.nodes)
    late = await fleet.lab.join("n4")
    await fleet.run_placement()
    assert fleet.get_assigned_version(early) == 1
    assert fleet.get_assigned_version(late) == 2


async def test_failed_rollout_pauses_if_the_old_version_is_destroyed(fleet: Fleet) -> None:
    await fleet.set_up()
    rollout = await fleet.rotate()
    secret = fleet.lab.view.secret_by_name("db")
    assert secret is not None
    lost = tuple(
        msgspec.structs.replace(version, destroyed=version.number == 1)
        for version in secret.record.versions
    )
    await fleet.lab.write(msgspec.structs.replace(secret.record, versions=lost))
    await fleet.lab.report_mounted("app", fleet.find_canary(), {"db": 1}, error="no space")
    await fleet.run_placement()
    record = fleet.rollout(rollout)
    assert record.state is RolloutState.PAUSED
    assert "no space; it cannot be rolled back" in record.reason


async def test_rollout_is_marked_failed_if_its_rollback_also_fails(fleet: Fleet) -> None:
    await fleet.set_up(health=HealthDraft(process=True))
    rollout = await fleet.rotate()
    canary = fleet.find_canary()
    await fleet.report(canary, healthy=False, health_detail="exit status 1")
    await fleet.report(canary, healthy=False, health_detail="exit status 2")
    record = fleet.rollout(rollout)
    assert record.state is RolloutState.FAILED
    assert "exit status 1; the way back failed: app on " in record.reason
    assert fleet.list_assigned_versions() == [1, 1, 1]


async def test_rollout_set_to_continue_on_failure_updates_the_other_nodes_after_one_fails(
    fleet: Fleet,
):
    draft = UpdateDraft(parallelism=1, on_failure=FailureAction.CONTINUE)
    await fleet.set_up(draft)
    rollout = await fleet.rotate()
    broken = fleet.find_canary()
    await fleet.lab.report_mounted("app", broken, {"db": 1}, error="no space")
    await fleet.run_placement()
    others = [node for node in fleet.nodes if node != broken]
    for _ in range(3):
        await fleet.report(*others)
    record = fleet.rollout(rollout)
    assert record.state == RolloutState.FAILED
    assert "no space" in record.reason
    assert sorted(target.state for target in record.targets) == [
        TargetState.DONE,
        TargetState.DONE,
        TargetState.FAILED,
    ]


async def test_auditor_and_unrelated_deployer_cannot_pause_a_rollout(fleet: Fleet) -> None:
    await fleet.set_up()
    fleet.lab.clock.advance(1.0)
    rollout = await fleet.rotate()
    with pytest.raises(PermissionDenied):
        await fleet.actions.pause(fleet.lab.context(DEPLOYER), rollout)
    assert fleet.status.list(DEPLOYER)["rollouts"] == []
    with pytest.raises(PermissionDenied):
        await fleet.actions.pause(fleet.lab.context(build_operator("aud", Role.AUDITOR)), rollout)
    (newest, *_) = fleet.status.list(build_operator("aud", Role.AUDITOR))["rollouts"]
    assert newest["id"] == rollout
    assert newest["state"] == "running"
    assert newest["before"] == 1


async def test_rollout_progress_counts_a_node_with_two_tasks_once(lab: ControlLab) -> None:
    states = (("a", "n1", "done"), ("b", "n1", "pending"), ("a", "n2", "done"))
    targets = tuple(
        RolloutTarget(ServiceId(service), NodeId(node), TargetState(state))
        for service, node, state in states
    )
    rollout = RolloutRecord(
        id="r1", what=RolloutKind.ROTATE, name="db", targets=targets, started_at=0.0,
        started_by="ada", finished_at=1.0,
    )  # fmt: skip
    await lab.write(rollout)
    shown = RolloutStatus(lab.requests).inspect(ADMIN, "r1")
    assert shown["reached"] == 2
    assert shown["total"] == 3
    assert shown["nodes_reached"] == 1
    assert shown["nodes"] == 2
