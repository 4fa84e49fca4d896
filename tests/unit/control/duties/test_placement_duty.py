"""Tests the background job that assigns tasks to nodes, on a real store."""

import asyncio
from dataclasses import replace
from datetime import timedelta

import pytest

from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.control.duties.placement import (
    PAUSE_PER_ROUND,
    RECHECK_S,
    PlacementDuty,
)
from strongroom.cluster.control.rules.rollouts.rollouts import MAX_FINISHED_ROLLOUTS
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.steps import Write
from tests.harness.components.stores import StoreFixture
from tests.harness.fakes.clock import ManualClock
from tests.unit.control.lab import ControlLab, build_service_draft
from tests.unit.control.rollout_lab import Fleet


async def test_tasks_move_off_a_drained_node(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.create_service("web")
    duty = lab.duty()
    await lab.run_rounds(duty)
    await lab.join("n2")
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {"n1"}
    await lab.nodes.update(lab.context(), "n1", NodeChange(availability="drain"))
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {"n2"}


async def test_node_connected_to_a_dead_manager_loses_its_tasks_after_a_timeout(lab: ControlLab):
    node_id = await lab.join("n1", ready=False)
    await lab.set_node_state(node_id, NodeState.READY, manager_id=ManagerId("dead"))
    lab.alive = {ManagerId("m1"), ManagerId("dead")}
    await lab.create_service("web")
    duty = lab.duty()
    await lab.run_rounds(duty)
    await lab.join("n2")
    lab.alive = {ManagerId("m1")}
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {"n1"}
    lab.clock.advance(DOWN_AFTER_S)
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {"n2"}


async def test_new_constraint_moves_the_task_to_a_matching_node(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.create_service("web")
    duty = lab.duty()
    await lab.run_rounds(duty)
    await lab.join("n2")
    draft = build_service_draft("web", constraints=("node.name==n2",))
    await lab.services.update(lab.context(), "web", draft)
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {"n2"}


async def test_running_placement_loop_places_a_new_service(lab: ControlLab) -> None:
    running = asyncio.create_task(lab.duty().run())
    try:
        await lab.join("n1")
        await lab.create_service("web")
        async with asyncio.timeout(20):
            while lab.get_placed_nodes("web") != {"n1"}:
                await lab.view.wait_for(lab.view.revision + 1, 20)
    finally:
        running.cancel()
        await asyncio.wait([running])


async def test_all_tasks_are_placed_and_removed_even_if_too_many_for_one_transaction(
    lab: ControlLab,
):
    for number in range(35):
        await lab.join(f"n{number}")
    await lab.services.create(lab.context(), build_service_draft("web", is_global=True))
    duty = lab.duty()
    await lab.run_rounds(duty)
    assert len(lab.get_placed_nodes("web")) == 35
    await lab.services.remove(lab.context(), "web")
    await lab.run_rounds(duty)
    assert len(lab.view.tasks) == 0


async def test_rollout_advances_while_many_other_tasks_are_being_placed(lab: ControlLab) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    await fleet.rotate()
    await lab.report_mounted("app", fleet.find_canary(), {"db": 2})
    for number in range(40):
        await lab.create_service(f"bulk-{number}", global_=True, uid=30_000 + number)
    seen = []
    lab.view.subscribe(lambda _: seen.append((len(lab.view.tasks), fleet.list_assigned_versions())))
    await lab.run_rounds(fleet.duty, rounds=1)
    released_at = next(tasks for tasks, held in seen if held == [1, 2, 2])
    assert released_at < len(lab.view.tasks) == 3 * 41


async def test_placement_job_stops_without_writing_after_its_manager_loses_leadership(
    lab: ControlLab, stores: StoreFixture
) -> None:
    first = await stores.engine.campaign("placement", "m1", 5.0)
    duty = PlacementDuty(lab.holder(lambda write: replace(write, guards=(first.guard,))))
    await lab.join("n1")
    await lab.create_service("web")
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("web") == {"n1"}
    await first.resign()
    await lab.create_service("api", uid=22_000)
    with pytest.raises(Conflict):
        await asyncio.wait_for(duty.run(), 20)
    assert lab.get_placed_nodes("api") == set()


@pytest.mark.parametrize(
    ("placing_s", "rest_s"), [(0.5, 0.5 * PAUSE_PER_ROUND), (300.0, RECHECK_S)]
)
async def test_pause_after_a_slow_placement_round_is_capped(
    lab: ControlLab, placing_s: float, rest_s: float
) -> None:
    """The placement job pauses longer after a slower round. A round can take minutes if the process
    was suspended, so the pause needs a cap.
    """

    def alive() -> set[ManagerId]:
        lab.clock.advance(placing_s)
        return lab.alive

    duty = PlacementDuty(replace(lab.holder(), alive=alive))
    await duty.round()
    assert duty._place_after_s - lab.clock.monotonic_s() == rest_s


class TickingClock(ManualClock):
    """A clock that advances by an eighth of a second whenever it is read."""

    def monotonic_s(self) -> float:
        self.advance(0.125)
        return super().monotonic_s()


async def test_task_scheduler_pauses_longer_when_checking_rollouts_is_slow(
    lab: ControlLab,
):
    duty = PlacementDuty(replace(lab.holder(), clock=TickingClock()))
    await lab.run_rounds(duty)
    assert duty._rollouts.judging_s == 0.0
    await lab.create_secret("db", b"x")
    await lab.join("n1")
    await lab.create_service("web", "db")
    await lab.run_rounds(duty)
    duty.look_again()
    pause = await duty._reconcile()
    assert pause.debounce_s > PAUSE_PER_ROUND * duty._rollouts.judging_s > 0.0


async def test_long_gap_in_cluster_heartbeats_is_recorded_as_an_outage(lab: ControlLab) -> None:
    await lab.run_rounds(lab.duty())
    began = lab.clock.now_s()
    lab.clock.advance(timedelta(minutes=14))
    await lab.run_rounds(lab.duty())
    assert list_outages(lab) == []
    began = lab.clock.now_s()
    lab.clock.advance(timedelta(days=2))
    await lab.run_rounds(lab.duty())
    assert list_outages(lab) == [(began, lab.clock.now_s())]


def list_outages(lab: ControlLab) -> list[tuple[float, float]]:
    stored = lab.view.cluster.get(CLUSTER_ID)
    assert stored is not None
    return [(outage.started_at, outage.ended_at) for outage in stored.record.outages]


async def test_old_records_of_requests_tokens_rollouts_and_removed_nodes_are_deleted(
    lab: ControlLab,
):
    node_id = await lab.join("n1")
    await lab.create_token()
    await lab.create_secret("db")
    for number in range(MAX_FINISHED_ROLLOUTS + 3):
        await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"%d" % number))
    await lab.nodes.remove(lab.context(), "n1")
    duty = lab.duty()
    await lab.run_rounds(duty, rounds=1)
    lab.clock.advance(timedelta(hours=3))
    await lab.run_rounds(duty, rounds=3)
    assert len(lab.view.requests) == 0
    assert len(lab.view.join_tokens) == 0
    assert len(lab.view.rollouts) == MAX_FINISHED_ROLLOUTS
    assert lab.view.nodes.get(node_id) is not None
    lab.clock.advance(timedelta(days=9))
    await lab.run_rounds(lab.duty(), rounds=1)
    assert lab.view.nodes.get(node_id) is None


async def test_audit_log_attributes_task_placement_to_the_manager(lab: ControlLab) -> None:
    written: list[Write] = []

    def guarded(write: Write) -> Write:
        written.append(write)
        return write

    holder = lab.holder(guarded)
    duty = PlacementDuty(holder)
    await lab.join("n1")
    await lab.create_service("web")
    await lab.run_rounds(duty)
    actions = {entry.action for write in written for entry in write.audit}
    assert {"placement.change", "rollout.update", "cluster.alive"} <= actions
    assert {entry.caller for write in written for entry in write.audit} == {holder.principal.name}
