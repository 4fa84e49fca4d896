"""An unfinished rollout reports what it is waiting for."""

from strongroom.cluster.client.rollout_report import is_rollback
from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.api.service_specs import UpdateDraft
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import ADMIN, ControlLab, build_service_draft
from tests.unit.control.rollout_lab import Fleet


def inspect_rollout(lab: ControlLab, rollout: str):
    status = RolloutStatus(lab.requests)
    progress = status.inspect(ADMIN, rollout)
    status.add_wait(ADMIN, progress)
    return progress


async def test_rollout_reports_waiting_for_a_replica_without_a_node(lab: ControlLab) -> None:
    node = await lab.join("n1")
    created = await lab.services.create(lab.context(), build_service_draft("web", replicas=2))
    rollout, duty = str(created.body["rollout"]), lab.duty()
    await lab.run_rounds(duty)
    shortage = "1 of 2 replicas waits for a node: every ready node has a task of it already"
    assert (
        inspect_rollout(lab, rollout)["waiting"] == f"files are not confirmed yet on n1; {shortage}"
    )
    await lab.report_mounted("web", node, {})
    await lab.run_rounds(duty)
    progress = inspect_rollout(lab, rollout)
    assert progress["waiting"] == shortage
    assert progress["reason"] == ""
    other = await lab.join("n2")
    await lab.run_rounds(duty)
    await lab.report_mounted("web", other, {})
    await lab.run_rounds(duty)
    assert "waiting" not in inspect_rollout(lab, rollout)


async def test_rollout_reports_waiting_only_for_down_nodes_that_are_not_yet_updated(fleet: Fleet):
    await fleet.set_up(UpdateDraft())
    rollout = await fleet.rotate()
    first, second, third = fleet.nodes
    await fleet.report(first, second)
    for node in (second, third):
        await fleet.lab.set_node_state(node, NodeState.DOWN)
    name = fleet.lab.view.nodes[third].record.name
    progress = inspect_rollout(fleet.lab, rollout)
    assert progress["waiting"] == f"node {name} is down"
    assert progress["nodes_down"] == [name]


async def test_staged_rollout_reports_when_it_waits_for_its_monitoring_period_or_group_delay(
    fleet: Fleet,
):
    await fleet.set_up(UpdateDraft(parallelism=1, monitor_s=10.0, delay_s=60.0))
    rollout = await fleet.rotate()
    assert inspect_rollout(fleet.lab, rollout)["waiting"].startswith(
        "files or health are not confirmed"
    )
    await fleet.report()
    assert inspect_rollout(fleet.lab, rollout)["waiting"].startswith(
        "tasks are being monitored on "
    )
    fleet.lab.clock.advance(11)
    await fleet.run_placement()
    assert (
        inspect_rollout(fleet.lab, rollout)["waiting"]
        == "the delay before the next tasks has not ended"
    )


async def test_rollout_progress_distinguishes_rollback_from_rotation(fleet: Fleet) -> None:
    """Rotating a secret and rolling it back both start a rollout, and the operator must be able to
    tell which one they are watching. The test rolls back both an unfinished and a finished
    rotation.
    """
    await fleet.set_up()
    for finishes in (False, True):
        rotation = await fleet.rotate()
        while finishes and not inspect_rollout(fleet.lab, rotation)["done"]:
            await fleet.report()
        back = await fleet.lab.versions.rollback(fleet.lab.context(), "db", Rollback(version=1))
        await fleet.report()
        rollouts = rotation, str(back.body["rollout"])
        assert [is_rollback(inspect_rollout(fleet.lab, rollout)) for rollout in rollouts] == [
            False,
            True,
        ]
