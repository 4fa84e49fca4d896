"""Tests when a task whose health check keeps failing is moved to another node."""

from datetime import timedelta

import msgspec
import pytest

from strongroom.cluster.control.duties.placement import PlacementDuty
from strongroom.cluster.control.rules.placement.task_history import (
    AVOID_S,
    MAX_ENDED_TASKS,
    MAX_NODES_TRIED,
    nodes_to_avoid,
)
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.service_specs import HealthDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.store.records.deliveries import RolloutState
from strongroom.cluster.store.records.members import Availability
from strongroom.cluster.store.records.services import TaskStatusRecord, UpdatePolicy, task_id
from tests.unit.control.lab import AUDITOR, ControlLab, build_service_draft

AFTER_S = 30.0
HEALTH = HealthDraft(process=True, replace_after_s=AFTER_S)


async def report_health(
    lab: ControlLab, node: str, healthy: bool | None, service: str = "web"
) -> None:
    """Store a health check result for `service` on the node named `node`, as if its agent had
    reported it.
    """
    stored, found = lab.view.service_by_name(service), lab.view.node_by_name(node)
    assert stored is not None
    assert found is not None
    now = lab.clock.now_s()
    await lab.write(
        TaskStatusRecord(
            id=task_id(ServiceId(stored.record.id), NodeId(found.record.id)),
            spec_number=stored.record.spec_number,
            at=now,
            healthy=healthy,
            health_detail="" if healthy else "exit status 1",
            health_at=now,
        )
    )


async def deploy_web(lab: ControlLab, nodes: int, **fields: object) -> PlacementDuty:
    """Join `nodes` nodes, deploy the service `web` with a health check, and mark its rollout as
    finished. Return the background job that assigns tasks to nodes.
    """
    for number in range(1, nodes + 1):
        await lab.join(f"n{number}")
    await lab.create_service("web", **{"health": HEALTH, **fields})
    duty = lab.duty()
    await lab.run_rounds(duty)
    await set_rollout_states(lab, over=True)
    return duty


async def set_rollout_states(lab: ControlLab, *, over: bool) -> None:
    """Mark every stored rollout as finished if `over` is true, or as paused if it is false."""
    for stored in lab.view.rollouts.values():
        await lab.write(
            msgspec.structs.replace(
                stored.record,
                policy=UpdatePolicy(monitor_s=5.0),
                state=RolloutState.FINISHED if over else RolloutState.PAUSED,
                finished_at=1.0 if over else None,
            )
        )


def get_node_of_web(lab: ControlLab) -> str:
    (node,) = lab.get_placed_nodes("web")
    return node


async def test_task_moves_when_it_was_unhealthy_for_too_long(lab: ControlLab) -> None:
    duty = await deploy_web(lab, 2)
    first = get_node_of_web(lab)
    await report_health(lab, first, healthy=False)
    lab.clock.advance(AFTER_S - 1)
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) == first
    lab.clock.advance(1)
    await duty.round()
    assert get_node_of_web(lab) != first
    (row,) = lab.services.list_tasks(AUDITOR, "web")["ended"]
    assert row["node"] == first
    assert row["desired_state"] == "shutdown"
    assert row["reason"] == "unhealthy for 30 s: exit status 1"
    (task,) = lab.services.tasks(AUDITOR, "web")
    assert task["reason"] == f"in place of {first}: unhealthy for 30 s: exit status 1"


async def test_unhealthy_task_stays_unless_the_service_sets_replace_after(lab: ControlLab) -> None:
    duty = await deploy_web(lab, 2, health=HealthDraft(process=True))
    first = get_node_of_web(lab)
    await report_health(lab, first, healthy=False)
    lab.clock.advance(timedelta(hours=9))
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) == first


@pytest.mark.parametrize("healthy", [True, None])
async def test_task_that_is_healthy_or_of_unknown_health_is_not_moved(
    lab: ControlLab, healthy: bool | None
):
    duty = await deploy_web(lab, 2)
    first = get_node_of_web(lab)
    await report_health(lab, first, healthy=healthy)
    lab.clock.advance(timedelta(hours=9))
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) == first


async def test_unhealthy_task_avoids_nodes_where_it_recently_failed(lab: ControlLab) -> None:
    """Otherwise a service that fails everywhere would move between nodes for ever."""
    duty = await deploy_web(lab, 3)
    seen = [get_node_of_web(lab)]
    for _ in range(5):
        await report_health(lab, get_node_of_web(lab), healthy=False)
        lab.clock.advance(AFTER_S)
        await lab.run_rounds(duty)
        seen.append(get_node_of_web(lab))
    assert len(set(seen[:3])) == 3
    assert set(seen[2:]) == {seen[2]}
    lab.clock.advance(AVOID_S)
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) != seen[2]


async def test_always_unhealthy_task_moves_at_most_five_times_an_hour(lab: ControlLab) -> None:
    """The limit matters because each move exposes the service's secrets to another node."""
    duty = await deploy_web(lab, MAX_ENDED_TASKS + 5)
    moves = list[float]()
    for _ in range(200):
        before = get_node_of_web(lab)
        await report_health(lab, before, healthy=False)
        lab.clock.advance(AFTER_S)
        await lab.run_rounds(duty, rounds=1)
        if get_node_of_web(lab) != before:
            moves.append(lab.clock.now_s())
    assert len(moves) > MAX_NODES_TRIED, "an hour later it is tried again"
    assert (
        max(sum(0 <= at - first < AVOID_S for at in moves) for first in moves)
        == MAX_NODES_TRIED
        == 5
    )


async def test_trimming_task_history_does_not_let_a_task_return_to_a_node_where_it_failed(
    lab: ControlLab,
):
    duty = await deploy_web(lab, 3)
    first = get_node_of_web(lab)
    left = lab.view.node_by_name(first)
    assert left is not None
    await report_health(lab, first, healthy=False)
    lab.clock.advance(AFTER_S)
    await lab.run_rounds(duty, rounds=1)
    others = {"n1", "n2", "n3"} - {first}
    for _ in range(MAX_ENDED_TASKS + 2):
        there = get_node_of_web(lab)
        assert there != first
        for name in others:
            drain = Availability.DRAIN if name == there else Availability.ACTIVE
            await lab.nodes.update(lab.context(), name, NodeChange(availability=drain.value))
        await lab.run_rounds(duty, rounds=1)
    rows = lab.services.list_tasks(AUDITOR, "web")["ended"]
    assert len(rows) == MAX_ENDED_TASKS
    assert rows[-1]["node"] == first
    (nodes,) = nodes_to_avoid(lab.view, lab.clock.now_s(), lab.view.services).values()
    assert nodes == {left.record.id}
    # After an hour the node is no longer avoided, so its entry is dropped as the oldest.
    lab.clock.advance(AVOID_S)
    await lab.nodes.update(lab.context(), get_node_of_web(lab), NodeChange(availability="drain"))
    await lab.run_rounds(duty)
    rows = lab.services.list_tasks(AUDITOR, "web")["ended"]
    assert len(rows) == MAX_ENDED_TASKS
    assert first not in {row["node"] for row in rows}


async def test_no_task_moves_while_all_replicas_are_unhealthy(lab: ControlLab) -> None:
    duty = await deploy_web(lab, 3, replicas=2)
    before = lab.get_placed_nodes("web")
    for node in before:
        await report_health(lab, node, healthy=False)
    lab.clock.advance(AFTER_S)
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == before
    well, unhealthy = sorted(before)
    await report_health(lab, well, healthy=True)
    await lab.run_rounds(duty)
    assert well in lab.get_placed_nodes("web")
    assert unhealthy not in lab.get_placed_nodes("web")


@pytest.mark.parametrize("shows", [True, None])
async def test_unhealthy_tasks_are_moved_to_other_nodes_one_at_a_time(
    lab: ControlLab, shows: bool | None
) -> None:
    """After an unhealthy task has moved, the next one waits until the moved task is healthy or a
    timeout passes.
    """
    duty = await deploy_web(lab, 5, replicas=3)
    first, second, well = sorted(lab.get_placed_nodes("web"))
    spare = {f"n{number}" for number in range(1, 6)} - {first, second, well}
    for node in (first, second):
        await report_health(lab, node, healthy=False)
    await report_health(lab, well, healthy=True)
    lab.clock.advance(AFTER_S)
    await lab.run_rounds(duty, rounds=5)
    (moved,) = lab.get_placed_nodes("web") & spare
    assert len(lab.get_placed_nodes("web") & {first, second}) == 1
    lab.clock.advance(AFTER_S - 1)
    if shows:
        await report_health(lab, moved, healthy=True)
    else:
        await lab.run_rounds(duty)
        assert lab.get_placed_nodes("web") & spare == {moved}
        lab.clock.advance(1)
    # Without a health report, the timeout alone must trigger the move.
    await (lab.run_rounds(duty) if shows else duty.round())
    assert lab.get_placed_nodes("web") == {well, *spare}


async def test_new_task_does_not_inherit_a_healthy_status_from_an_old_report(
    lab: ControlLab,
):
    duty = await deploy_web(lab, 4, replicas=2)
    unhealthy, well = sorted(lab.get_placed_nodes("web"))
    await report_health(lab, unhealthy, healthy=False)
    await report_health(lab, well, healthy=True)
    for node in {"n1", "n2", "n3", "n4"} - {unhealthy, well}:
        await report_health(lab, node, healthy=True)
    lab.clock.advance(AFTER_S - 1)
    draft = build_service_draft("web", health=HEALTH, replicas=3)
    await lab.services.update(lab.context(), "web", draft)
    await lab.run_rounds(duty, rounds=1)
    await set_rollout_states(lab, over=True)
    (fresh,) = lab.get_placed_nodes("web") - {unhealthy, well}
    lab.clock.advance(1)
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {unhealthy, well, fresh}
    await report_health(lab, fresh, healthy=True)
    await lab.run_rounds(duty)
    assert unhealthy not in lab.get_placed_nodes("web")


async def test_unhealthy_task_is_not_moved_during_a_rollout(lab: ControlLab) -> None:
    duty = await deploy_web(lab, 2)
    await set_rollout_states(lab, over=False)
    first = get_node_of_web(lab)
    await report_health(lab, first, healthy=False)
    lab.clock.advance(AFTER_S)
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) == first
    await set_rollout_states(lab, over=True)
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) != first


async def test_unhealthy_task_stays_until_another_node_is_available(lab: ControlLab) -> None:
    duty = await deploy_web(lab, 1)
    await report_health(lab, "n1", healthy=False)
    lab.clock.advance(AFTER_S)
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) == "n1"
    await lab.join("n2")
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) == "n2"


async def test_new_task_does_not_inherit_the_unhealthy_status_of_its_predecessor(lab: ControlLab):
    duty = await deploy_web(lab, 1)
    await report_health(lab, "n1", healthy=False)
    (stored,) = lab.view.task_statuses.values()
    old = stored.record
    lab.clock.advance(AFTER_S - 1)
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", health=HEALTH, replicas=0)
    )
    await lab.run_rounds(duty, rounds=1)
    assert lab.get_placed_nodes("web") == set()
    await lab.services.update(lab.context(), "web", build_service_draft("web", health=HEALTH))
    await lab.run_rounds(duty, rounds=1)
    await set_rollout_states(lab, over=True)
    await lab.join("n2")
    lab.clock.advance(1)
    # The status is swept in time; one that another manager wrote late is still there.
    await lab.write(old)
    await lab.run_rounds(duty)
    assert get_node_of_web(lab) == "n1"


async def test_scaling_down_removes_unhealthy_tasks_first(lab: ControlLab) -> None:
    duty = await deploy_web(lab, 3, replicas=3)
    await report_health(lab, "n1", healthy=False)
    await report_health(lab, "n2", healthy=True)
    lab.clock.advance(AFTER_S)
    draft = build_service_draft("web", health=HEALTH, replicas=2)
    await lab.services.update(lab.context(), "web", draft)
    await set_rollout_states(lab, over=True)
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {"n2", "n3"}


@pytest.mark.parametrize("seconds", [1.0, -5.0, 1e9, float("nan")])
async def test_out_of_range_replace_after_option_is_refused(lab: ControlLab, seconds: float):
    health = HealthDraft(process=True, replace_after_s=seconds)
    with pytest.raises(InvalidRequest, match="unhealthy task is replaced"):
        await lab.services.create(lab.context(), build_service_draft("web", health=health))
