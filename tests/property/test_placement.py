"""Checks the rules of task placement on random clusters."""

from collections import Counter
from dataclasses import dataclass
from typing import Any, cast

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.control.rules.placement.placement import Changes, place
from strongroom.cluster.control.rules.placement.shortages import shortage_reason
from strongroom.cluster.control.rules.services.constraints import parse_constraint
from strongroom.cluster.protocol.ids import ManagerId, NodeId, ServiceId
from strongroom.cluster.store.records.members import (
    Availability,
    NodeRecord,
    NodeState,
    NodeStatusRecord,
)
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    task_id,
)
from strongroom.cluster.store.view import Stored, View


@dataclass(frozen=True)
class ClusterState:
    """The services, nodes, node states and existing tasks from which task placement is computed."""

    services: list[ServiceRecord]
    nodes: list[NodeRecord]
    states: dict[str, NodeState]
    tasks: list[TaskRecord]
    shared_uids: frozenset[str]

    def place(self) -> Changes:
        return place(self.services, self.nodes, self.states, self.tasks, 9.0, self.shared_uids)

    def after(self, changes: Changes) -> ClusterState:
        gone = {task.id for task in changes.remove}
        tasks = [task for task in self.tasks if task.id not in gone] + list(changes.create)
        return ClusterState(self.services, self.nodes, self.states, tasks, self.shared_uids)

    def node(self, node_id: str) -> NodeRecord | None:
        return next((node for node in self.nodes if node.id == node_id), None)

    def fits(self, service: ServiceRecord, node: NodeRecord) -> bool:
        return (
            node.availability is Availability.ACTIVE
            and node.revoked_at is None
            and all(parse_constraint(text).holds(node) for text in service.spec.constraints)
        )


def _draw_node(draw: Any, number: int) -> NodeRecord:
    return NodeRecord(
        id=f"n{number}",
        name=f"node{number}",
        labels=draw(st.sampled_from([{}, {"zone": "a"}, {"zone": "b"}])),
        availability=draw(st.sampled_from([Availability.ACTIVE] * 3 + [Availability.DRAIN])),
        revoked_at=draw(st.sampled_from([None, None, None, None, 1.0])),
        created_at=0.0,
    )


def _draw_service(draw: Any, number: int) -> ServiceRecord:
    spec = ServiceSpec(
        replicas=draw(st.one_of(st.none(), st.integers(0, 4))),
        constraints=draw(st.sampled_from([(), ("node.labels.zone==a",), ("node.labels.zone!=a",)])),
        uid=draw(st.integers(1, 3)),
    )
    created_at = float(draw(st.integers(0, 2)))
    updated_at = created_at + draw(st.integers(0, 3))
    return ServiceRecord(
        id=f"s{number}", name=f"s{number}", spec=spec, created_at=created_at, updated_at=updated_at
    )


@st.composite
def worlds(draw: Any) -> ClusterState:
    nodes = [_draw_node(draw, number) for number in range(draw(st.integers(0, 5)))]
    services = [_draw_service(draw, number) for number in range(draw(st.integers(0, 4)))]
    states = {
        node.id: draw(st.sampled_from([NodeState.READY] * 3 + [NodeState.UNKNOWN, NodeState.DOWN]))
        for node in nodes
    }
    service_ids = [service.id for service in services] + ["gone"]
    node_ids = [node.id for node in nodes] + ["lost"]
    pairs = draw(
        st.sets(st.tuples(st.sampled_from(service_ids), st.sampled_from(node_ids)), max_size=10)
    )
    tasks = [_build_task(*pair) for pair in sorted(pairs)]
    shared = frozenset(draw(st.sets(st.sampled_from(node_ids), max_size=2)))
    return ClusterState(services, nodes, states, tasks, shared)


def _build_task(service_id: str, node_id: str) -> TaskRecord:
    return TaskRecord(
        id=task_id(ServiceId(service_id), NodeId(node_id)),
        service_id=ServiceId(service_id),
        node_id=NodeId(node_id),
        state=TaskState.RUNNING,
        created_at=0.0,
    )


@given(worlds())
def test_every_task_belongs_to_an_existing_service_and_is_on_an_eligible_node(world: ClusterState):
    after = world.after(world.place())
    services = {service.id: service for service in world.services}
    for task in after.tasks:
        node = world.node(task.node_id)
        assert node is not None
        assert world.fits(services[task.service_id], node)


@given(worlds())
def test_new_tasks_are_placed_only_on_ready_nodes(world: ClusterState) -> None:
    for task in world.place().create:
        assert world.states[task.node_id] is NodeState.READY


@given(worlds())
def test_services_with_same_uid_never_share_a_node(world: ClusterState) -> None:
    after = world.after(world.place())
    uids = {service.id: service.spec.uid for service in world.services}
    used = Counter(
        (task.node_id, uids[task.service_id])
        for task in after.tasks
        if task.node_id not in world.shared_uids
    )
    assert max(used.values(), default=1) == 1


@given(worlds())
def test_placement_never_exceeds_the_replica_count_and_reports_missing_replicas(
    world: ClusterState,
):
    changes = world.place()
    after = world.after(changes)
    for service in world.services:
        here = [task for task in after.tasks if task.service_id == service.id]
        replicas = service.spec.replicas
        if replicas is None:
            continue
        assert len(here) <= replicas
        up = [task for task in here if world.states[task.node_id] is not NodeState.DOWN]
        shortages = {skipped.service_id for skipped in changes.skipped}
        assert (len(up) < replicas) is (service.id in shortages)


@given(worlds())
def test_replicas_are_reported_missing_only_if_no_eligible_node_is_free(world: ClusterState):
    changes = world.place()
    after = world.after(changes)
    uids = {service.id: service.spec.uid for service in world.services}
    moved = {task.id for task in changes.remove}
    for service in world.services:
        if service.id not in {skipped.service_id for skipped in changes.skipped}:
            continue
        for node in world.nodes:
            if not world.fits(service, node) or world.states[node.id] is not NodeState.READY:
                continue
            there = [task for task in after.tasks if task.node_id == node.id]
            own = task_id(ServiceId(service.id), NodeId(node.id))
            taken = node.id not in world.shared_uids and any(
                uids[task.service_id] == service.spec.uid for task in there
            )
            assert taken or own in {task.id for task in there} or own in moved


@given(worlds())
def test_task_placement_converges_within_two_runs(world: ClusterState) -> None:
    after = world.after(world.place())
    again = after.place()
    converged = after.after(again)
    once_more = converged.place()
    assert once_more.create == ()
    assert once_more.remove == ()


@given(worlds())
def test_task_on_eligible_node_is_not_removed(world: ClusterState) -> None:
    """A task may still be removed from an eligible node for three reasons: its service has too many
    replicas, the node is down, or another service on the node has the same uid.
    """
    removed = {task.id for task in world.place().remove}
    services = {service.id: service for service in world.services}
    for task in world.tasks:
        service, node = services.get(task.service_id), world.node(task.node_id)
        if service is None or node is None or not world.fits(service, node):
            assert task.id in removed
            continue
        mine = [other for other in world.tasks if other.service_id == service.id]
        fitting = [o for o in mine if (n := world.node(o.node_id)) and world.fits(service, n)]
        few = service.spec.replicas is None or len(fitting) <= service.spec.replicas
        alone = len([t for t in world.tasks if t.node_id == node.id]) == 1
        if few and alone and world.states[node.id] is not NodeState.DOWN:
            assert task.id not in removed


@given(worlds())
def test_uid_conflict_removes_task_of_most_recently_updated_service(world: ClusterState) -> None:
    services = {service.id: service for service in world.services}
    for ending in world.place().endings:
        if "uid" not in ending.reason:
            continue
        newcomer = services[ending.task.service_id]
        there = [task for task in world.tasks if task.node_id == ending.task.node_id]
        holders = [s for task in there if (s := services.get(task.service_id)) is not None]
        assert any(
            holder.spec.uid == newcomer.spec.uid and holder.updated_at <= newcomer.updated_at
            for holder in holders
            if holder is not newcomer
        )


@given(worlds())
def test_service_inspect_reports_the_same_missing_replicas_as_the_placement_algorithm(
    world: ClusterState,
):
    for _ in range(3):
        world = world.after(world.place())
    view = View(str.encode)
    statuses = [
        NodeStatusRecord(
            id=node_id, state=state, manager_id=ManagerId("m"), session_id="s", since=0.0,
            mounts="given" if node_id in world.shared_uids else "kernel",
        )
        for node_id, state in world.states.items()
    ]  # fmt: skip
    for record in (*world.services, *world.nodes, *world.tasks, *statuses):
        view.put(Stored(record, 1, 1))
    shortages = {
        skipped.service_id: _strip_cause(skipped.reason) for skipped in world.place().skipped
    }
    alone = {s.id: shortage_reason(view, s) for s in world.services}
    # Placement skips no task of a global service that has no node to go to.
    changes = world.place()
    after = {
        task.service_id for task in (*world.tasks, *changes.create) if task not in changes.remove
    }
    nowhere = {key for key, reason in alone.items() if reason.startswith("it runs on no node")}
    assert not nowhere & after
    alone = {key: reason for key, reason in alone.items() if key not in nowhere}
    assert {key: _strip_cause(reason) for key, reason in alone.items() if reason} == shortages


def _strip_cause(reason: str) -> str:
    """Return a message about tasks that could not be placed, without the cause after its colon."""
    return reason.partition(":")[0]


@given(worlds(), st.randoms())
def test_placement_does_not_depend_on_input_order(world: ClusterState, random: Any) -> None:
    shuffled = [list(items) for items in (world.services, world.nodes, world.tasks)]
    for items in shuffled:
        random.shuffle(items)
    services, nodes, tasks = cast("tuple[Any, Any, Any]", shuffled)
    other = ClusterState(services, nodes, world.states, tasks, world.shared_uids)
    first, second = world.place(), other.place()
    assert first.create == second.create
    assert {task.id for task in first.remove} == {task.id for task in second.remove}


@given(worlds())
def test_global_service_gets_a_task_on_every_node_that_can_run_it(world: ClusterState) -> None:
    after = world.after(world.place())
    uids = {service.id: service.spec.uid for service in world.services}
    before = {task.id for task in world.tasks}
    for service in world.services:
        if service.spec.replicas is not None:
            continue
        for node in world.nodes:
            own = task_id(ServiceId(service.id), NodeId(node.id))
            if not world.fits(service, node) or world.states[node.id] is not NodeState.READY:
                continue
            there = [task for task in after.tasks if task.node_id == node.id]
            taken = any(uids[t.service_id] == service.spec.uid for t in there)
            assert own in {task.id for task in there} or taken or own in before


def test_task_on_down_node_moves_only_if_another_node_is_ready() -> None:
    nodes = [NodeRecord(id=i, name=i, created_at=0.0) for i in ("n1", "n2")]
    service = ServiceRecord(
        id="s", name="s", spec=ServiceSpec(replicas=1), created_at=0.0, updated_at=0.0
    )
    states = {"n1": NodeState.DOWN, "n2": NodeState.UNKNOWN}
    world = ClusterState([service], nodes, states, [_build_task("s", "n1")], frozenset())
    kept = world.place()
    assert kept.create == ()
    assert kept.remove == ()
    states["n2"] = NodeState.READY
    moved = world.place()
    assert [task.node_id for task in moved.create] == ["n2"]
    assert [task.node_id for task in moved.remove] == ["n1"]


def test_replicas_spread_over_the_least_loaded_nodes() -> None:
    nodes = [NodeRecord(id=f"n{i}", name=f"n{i}", created_at=0.0) for i in range(3)]
    services = [
        ServiceRecord(
            id=f"s{i}",
            name=f"s{i}",
            spec=ServiceSpec(replicas=1, uid=i + 1),
            created_at=float(i),
            updated_at=0.0,
        )
        for i in range(6)
    ]
    states = {node.id: NodeState.READY for node in nodes}
    changes = ClusterState(services, nodes, states, [], frozenset()).place()
    assert set(Counter(task.node_id for task in changes.create).values()) == {2}
    assert msgspec.structs.asdict(changes.create[0])["reason"]
