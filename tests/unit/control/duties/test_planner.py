"""The incremental planner agrees with a full placement, but only works on changed records."""

import asyncio
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S, NodeStates
from strongroom.cluster.control.duties.planner import FULL_PERIOD_S, Planner
from strongroom.cluster.control.rules.placement.placement import place
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import (
    Availability,
    NodeRecord,
    NodeState,
    NodeStatusRecord,
)
from strongroom.cluster.store.records.services import ServiceRecord, ServiceSpec
from strongroom.cluster.store.view import Stored, View
from tests.harness.fakes.clock import ManualClock
from tests.unit.control.duties.counted_lines import LineCounter


class Cluster:
    """A simulated cluster for testing the planner, which decides on which nodes services run. Tests
    add nodes and services as in-memory records, without a real store.
    """

    def __init__(self):
        self.view, self.clock, self.alive = View(str.encode), ManualClock(), {"m1", "m2"}
        self.planner = Planner(self.view, self.clock, lambda: self.alive)
        self.view.subscribe(self.planner.notice)
        self.states = NodeStates(self.clock.monotonic_s())
        self.clock.advance(DOWN_AFTER_S)

    def put(self, record):
        revision = self.view.revision + 1
        self.view.publish(revision, self.view.put(Stored(record, revision, revision)))

    def drop(self, kind, record_id):
        self.view.publish(self.view.revision + 1, self.view.drop(kind, record_id))

    def put_node(self, name, **fields):
        self.put(NodeRecord(id=name, name=name, created_at=0.0, serials=("1",), **fields))

    def put_status(self, name, state=NodeState.READY, manager_id="m1", **fields):
        fields |= {"state": state, "manager_id": manager_id}
        self.put(NodeStatusRecord(id=name, session_id="s", since=0.0, **fields))

    def put_service(self, name, **fields):
        before, now = self.view.services.get(name), float(self.view.revision)
        created_at = before.record.created_at if before else now
        spec = ServiceSpec(**fields)
        self.put(
            ServiceRecord(id=name, name=name, spec=spec, created_at=created_at, updated_at=now)
        )

    async def apply_plan(self):
        changes = await self.planner.plan()
        for task in changes.remove:
            self.drop(Kind.TASK, task.id)
        for task in changes.create:
            self.put(task)
        return changes

    async def plan_until_stable(self):
        created = 0
        while (changes := await self.apply_plan()).create or changes.remove:
            created += len(changes.create)
        return created

    def place_from_scratch(self):
        view = self.view
        statuses = [stored.record for stored in view.node_statuses.values()]
        states = self.states.judge(statuses, self.alive, self.clock.monotonic_s())
        services, nodes, tasks = (
            [stored.record for stored in table.values()]
            for table in (view.services, view.nodes, view.tasks)
        )
        shared = {status.id for status in statuses if status.mounts == "given"}
        return place(services, nodes, states, tasks, self.clock.now_s(), shared)

    def awaiting_nodes(self):
        """Return the ids of global services that are waiting for a node to reconnect.

        A global service runs on every eligible node. It counts as waiting if it has no task yet on
        such a node, and that node's state is unknown because its manager has just failed.
        """
        view = self.view
        statuses = [stored.record for stored in view.node_statuses.values()]
        states = self.states.judge(statuses, self.alive, self.clock.monotonic_s())
        ready = {status.id for status in statuses if status.state is NodeState.READY} & set(
            view.nodes
        )
        moving = [view.nodes[i].record for i in ready if states[i] is NodeState.UNKNOWN]
        return {
            service.id
            for service in (stored.record for stored in view.services.values())
            for node in moving
            if service.spec.replicas is None
            and node.availability is Availability.ACTIVE
            and (not service.spec.constraints or node.labels["zone"] == "a")
            and view.tasks.get(f"{service.id}.{node.id}") is None
        }


def change_something(cluster, draw):
    node, service = f"n{draw.randrange(7)}", f"s{draw.randrange(6)}"
    match draw.randrange(12):
        case 0 | 1 | 2:
            cluster.put_node(
                node,
                labels={"zone": draw.choice("ab")},
                availability=draw.choice([Availability.ACTIVE] * 4 + [Availability.DRAIN]),
                reserved_for=draw.choice([(), (), (), ("team=red",)]),
            )
        case 3 | 4 | 5:
            mounts = draw.choice(["kernel", "kernel", "given"])
            cluster.put_status(
                node, NodeState.READY, draw.choice(["m1", "m1", "m2"]), mounts=mounts
            )
        case 6:
            cluster.put_status(node, NodeState.DOWN)
        case 7 | 8:
            cluster.put_service(
                service,
                replicas=draw.choice([None, None, 1, 2, 3, 9]),
                uid=draw.randrange(8),
                constraints=draw.choice([(), (), ("node.labels.zone==a",)]),
                placement_prefs=draw.choice([(), ("spread=node.labels.zone",)]),
                labels=draw.choice([{}, {"team": "red"}]),
            )
        case 9:
            cluster.drop(*draw.choice([(Kind.NODE, node), (Kind.SERVICE, service)]))
        case 10:
            cluster.drop(Kind.TASK, f"{service}.{node}")
        case 11 if draw.random() < 0.2:
            cluster.clock.advance(DOWN_AFTER_S / 5)
        case _:
            cluster.alive = draw.choice([{"m1"}, {"m1", "m2"}])


@pytest.mark.parametrize("seed", range(4))
async def test_incremental_plan_equals_full_placement_after_random_changes(seed):
    cluster, draw = Cluster(), random.Random(seed)
    for _ in range(250):
        for _ in range(draw.randrange(3)):
            change_something(cluster, draw)
        whole, awaiting = cluster.place_from_scratch(), cluster.awaiting_nodes()
        changes = await cluster.apply_plan()
        assert Counter(changes.create) == Counter(whole.create)
        assert Counter(changes.endings) == Counter(whole.endings)
        pending_services = {
            i for i in cluster.view.services if cluster.planner.get_placed_generation(i) is None
        }
        assert pending_services == (whole.pending_services() | awaiting) & set(
            cluster.view.services
        )


async def build_cluster(nodes):
    cluster = Cluster()
    for number in range(nodes):
        cluster.put_node(f"n{number}", labels={"zone": "a"})
        cluster.put_status(f"n{number}")
    in_zone = ("node.labels.zone==a",)
    cluster.put_service("global", replicas=None, uid=1, constraints=in_zone)
    cluster.put_service("waits", replicas=10_000, uid=2)
    cluster.put_service("half", replicas=nodes // 2, uid=3)
    cluster.put_service("small", replicas=1, uid=4, constraints=("node.name!=new",))
    await cluster.plan_until_stable()
    return cluster


def join(cluster):
    cluster.put_node("new", labels={"zone": "a"})
    cluster.put_status("new")


def relabel(cluster):
    cluster.put_node("n0", labels={"zone": "b"})


def lose_small(cluster):
    (task,) = cluster.view.tasks_of_service("small")
    cluster.put_status(task.record.node_id, NodeState.DOWN)


def drain_half(cluster):
    task = cluster.view.tasks_of_service("half")[0]
    cluster.put_node(task.record.node_id, availability=Availability.DRAIN)


async def count_planning_lines(change, nodes):
    cluster = await build_cluster(nodes)
    before, lines = set(cluster.view.tasks), LineCounter()
    change(cluster)
    with lines.counting():
        await cluster.plan_until_stable()
    assert set(cluster.view.tasks) != before
    return lines.run


@pytest.mark.parametrize("change", [join, relabel, lose_small, drain_half])
async def test_planning_cost_of_a_node_change_does_not_grow_with_cluster_size(change):
    assert await count_planning_lines(change, 400) <= 1.05 * await count_planning_lines(change, 20)


async def test_task_is_moved_if_its_node_does_not_reconnect_after_a_manager_dies():
    cluster = Cluster()
    cluster.put_node("n1")
    cluster.put_status("n1", manager_id="m2")
    cluster.put_service("web", replicas=1, uid=1)
    await cluster.plan_until_stable()
    cluster.put_node("n2")
    cluster.put_status("n2")
    cluster.alive = {"m1"}
    await cluster.plan_until_stable()
    cluster.clock.advance(DOWN_AFTER_S - FULL_PERIOD_S / 2)
    await cluster.plan_until_stable()
    assert list(cluster.view.tasks) == ["web.n1"]
    cluster.clock.advance(FULL_PERIOD_S / 2)
    await cluster.plan_until_stable()
    assert list(cluster.view.tasks) == ["web.n2"]


async def test_planner_detects_a_node_change_made_while_it_is_placing_tasks():
    cluster = await build_cluster(400)
    for number in range(8):
        cluster.put_service(f"more-{number}", replicas=None, uid=10 + number)
    planning = asyncio.create_task(cluster.planner.plan())
    await asyncio.sleep(0)
    assert not planning.done()
    cluster.put(replace(cluster.view.nodes["n0"].record, labels={"zone": "b"}))
    planned = (await planning).create
    current = list(filter(cluster.planner.is_current, planned))
    assert {task.node_id for task in set(planned) - set(current)} == {"n0"}
    for task in current:
        cluster.put(task)
    assert await cluster.plan_until_stable() == 8
