"""The planner decides as a look at everything would, and costs what changed."""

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
from tests.unit.control.duties.counted_lines import Lines


class Cluster:
    """A view that is written directly, and its planner."""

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

    def node(self, name, **fields):
        self.put(NodeRecord(id=name, name=name, created_at=0.0, serials=("1",), **fields))

    def status(self, name, state=NodeState.READY, manager_id="m1", **fields):
        fields |= {"state": state, "manager_id": manager_id}
        self.put(NodeStatusRecord(id=name, session_id="s", since=0.0, **fields))

    def service(self, name, **fields):
        before, now = self.view.services.get(name), float(self.view.revision)
        created_at = before.record.created_at if before else now
        spec = ServiceSpec(**fields)
        self.put(
            ServiceRecord(id=name, name=name, spec=spec, created_at=created_at, updated_at=now)
        )

    async def step(self):
        changes = await self.planner.plan()
        for task in changes.remove:
            self.drop(Kind.TASK, task.id)
        for task in changes.create:
            self.put(task)
        return changes

    async def settle(self):
        created = 0
        while (changes := await self.step()).create or changes.remove:
            created += len(changes.create)
        return created

    def judged_as_a_whole(self):
        view = self.view
        statuses = [one.record for one in view.node_statuses.values()]
        states = self.states.judge(statuses, self.alive, self.clock.monotonic_s())
        services, nodes, tasks = (
            [one.record for one in table.values()]
            for table in (view.services, view.nodes, view.tasks)
        )
        shared = {one.id for one in statuses if one.mounts == "given"}
        return place(services, nodes, states, tasks, self.clock.now_s(), shared)

    def awaiting_nodes(self):
        """Return the global services that lack a fitting node whose manager has just failed."""
        view = self.view
        statuses = [one.record for one in view.node_statuses.values()]
        states = self.states.judge(statuses, self.alive, self.clock.monotonic_s())
        ready = {one.id for one in statuses if one.state is NodeState.READY} & set(view.nodes)
        moving = [view.nodes[i].record for i in ready if states[i] is NodeState.UNKNOWN]
        return {
            service.id
            for service in (one.record for one in view.services.values())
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
            cluster.node(
                node,
                labels={"zone": draw.choice("ab")},
                availability=draw.choice([Availability.ACTIVE] * 4 + [Availability.DRAIN]),
                reserved_for=draw.choice([(), (), (), ("team=red",)]),
            )
        case 3 | 4 | 5:
            mounts = draw.choice(["kernel", "kernel", "given"])
            cluster.status(node, NodeState.READY, draw.choice(["m1", "m1", "m2"]), mounts=mounts)
        case 6:
            cluster.status(node, NodeState.DOWN)
        case 7 | 8:
            cluster.service(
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
async def test_plans_are_those_of_a_look_at_everything(seed):
    cluster, draw = Cluster(), random.Random(seed)
    for _ in range(250):
        for _ in range(draw.randrange(3)):
            change_something(cluster, draw)
        whole, awaiting = cluster.judged_as_a_whole(), cluster.awaiting_nodes()
        changes = await cluster.step()
        assert Counter(changes.create) == Counter(whole.create)
        assert Counter(changes.endings) == Counter(whole.endings)
        pending_services = {
            i for i in cluster.view.services if cluster.planner.get_placed_generation(i) is None
        }
        assert pending_services == (whole.pending_services() | awaiting) & set(
            cluster.view.services
        )


async def filled(nodes):
    cluster = Cluster()
    for number in range(nodes):
        cluster.node(f"n{number}", labels={"zone": "a"})
        cluster.status(f"n{number}")
    in_zone = ("node.labels.zone==a",)
    cluster.service("global", replicas=None, uid=1, constraints=in_zone)
    cluster.service("waits", replicas=10_000, uid=2)
    cluster.service("half", replicas=nodes // 2, uid=3)
    cluster.service("small", replicas=1, uid=4, constraints=("node.name!=new",))
    await cluster.settle()
    return cluster


def join(cluster):
    cluster.node("new", labels={"zone": "a"})
    cluster.status("new")


def relabel(cluster):
    cluster.node("n0", labels={"zone": "b"})


def lose_small(cluster):
    (task,) = cluster.view.tasks_of_service("small")
    cluster.status(task.record.node_id, NodeState.DOWN)


def drain_half(cluster):
    task = cluster.view.tasks_of_service("half")[0]
    cluster.node(task.record.node_id, availability=Availability.DRAIN)


async def lines_of(change, nodes):
    cluster = await filled(nodes)
    before, lines = set(cluster.view.tasks), Lines()
    change(cluster)
    with lines.counting():
        await cluster.settle()
    assert set(cluster.view.tasks) != before
    return lines.run


@pytest.mark.parametrize("change", [join, relabel, lose_small, drain_half])
async def test_a_node_costs_the_same_in_a_cluster_of_any_size(change):
    assert await lines_of(change, 400) <= 1.05 * await lines_of(change, 20)


async def test_a_silent_node_loses_its_task_without_a_change_of_records():
    cluster = Cluster()
    cluster.node("n1")
    cluster.status("n1", manager_id="m2")
    cluster.service("web", replicas=1, uid=1)
    await cluster.settle()
    cluster.node("n2")
    cluster.status("n2")
    cluster.alive = {"m1"}
    await cluster.settle()
    cluster.clock.advance(DOWN_AFTER_S - FULL_PERIOD_S / 2)
    await cluster.settle()
    assert list(cluster.view.tasks) == ["web.n1"]
    cluster.clock.advance(FULL_PERIOD_S / 2)
    await cluster.settle()
    assert list(cluster.view.tasks) == ["web.n2"]


async def test_a_long_plan_lets_other_work_run_and_a_change_meanwhile_is_not_lost():
    cluster = await filled(400)
    for number in range(8):
        cluster.service(f"more-{number}", replicas=None, uid=10 + number)
    planning = asyncio.create_task(cluster.planner.plan())
    await asyncio.sleep(0)
    assert not planning.done()
    cluster.put(replace(cluster.view.nodes["n0"].record, labels={"zone": "b"}))
    planned = (await planning).create
    current = list(filter(cluster.planner.is_current, planned))
    assert {task.node_id for task in set(planned) - set(current)} == {"n0"}
    for task in current:
        cluster.put(task)
    assert await cluster.settle() == 8
