"""Spread preferences distribute tasks evenly, but never move a task or prevent its placement."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
from hypothesis import assume, given
from hypothesis import strategies as st

from strongroom.cluster.control.rules.placement.placement import Changes, place
from strongroom.cluster.control.rules.services.constraints import best_first, worst_first
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.store.records.members import NodeRecord, NodeState
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    task_id,
)

ZONE, RACK = "spread=node.labels.zone", "spread=node.labels.rack"


def build_node(number: int, **labels: str) -> NodeRecord:
    return NodeRecord(id=f"n{number}", name=f"n{number}", labels=labels, created_at=0.0)


def build_service(replicas: int, *prefs: str, uid: int = 1, name: str = "s") -> ServiceRecord:
    spec = ServiceSpec(replicas=replicas, placement_prefs=prefs, uid=uid)
    return ServiceRecord(id=name, name=name, spec=spec, created_at=float(uid), updated_at=0.0)


def build_task(node_id: str, name: str = "s") -> TaskRecord:
    service_id = ServiceId(name)
    return TaskRecord(
        id=task_id(service_id, NodeId(node_id)),
        service_id=service_id,
        node_id=NodeId(node_id),
        state=TaskState.RUNNING,
        created_at=0.0,
    )


def run_placement(
    services: Sequence[ServiceRecord], nodes: Sequence[NodeRecord], tasks: Sequence[TaskRecord] = ()
) -> Changes:
    return place(services, nodes, {n.id: NodeState.READY for n in nodes}, tasks, 9.0)


def list_used_nodes(tasks: Sequence[TaskRecord], changes: Changes, name: str = "s") -> set[str]:
    """Return the ids of the nodes that run the named service after `changes` are applied."""
    gone = {record.id for record in changes.remove}
    found = [*(record for record in tasks if record.id not in gone), *changes.create]
    return {record.node_id for record in found if record.service_id == name}


def count_by_label(nodes: Sequence[NodeRecord], ids: set[str], label: str) -> Counter[str]:
    return Counter(n.labels.get(label, "") for n in nodes if n.id in ids)


def is_even(held: Mapping[str, int], room: Mapping[str, int]) -> bool:
    """Return whether tasks are spread evenly over groups of nodes, such as zones.

    A group with a free node may have at most one task fewer than the fullest group.
    """
    with_room = [held.get(value, 0) for value in room if held.get(value, 0) < room[value]]
    return not with_room or max(held.values(), default=0) - min(with_room) <= 1


@st.composite
def clusters(draw: Any) -> list[NodeRecord]:
    labels = st.fixed_dictionaries(
        {}, optional={"zone": st.sampled_from("abc"), "rack": st.sampled_from("12")}
    )
    found = draw(st.lists(labels, min_size=1, max_size=9))
    return [build_node(number, **node_labels) for number, node_labels in enumerate(found)]


@given(clusters(), st.integers(0, 10))
def test_tasks_spread_evenly_over_zones_with_free_nodes(
    nodes: list[NodeRecord], replicas: int
) -> None:
    ids = list_used_nodes((), run_placement([build_service(replicas, ZONE)], nodes))
    assert len(ids) == min(replicas, len(nodes))
    room = count_by_label(nodes, {n.id for n in nodes}, "zone")
    assert is_even(count_by_label(nodes, ids, "zone"), room)


@given(clusters(), st.integers(0, 10))
def test_tasks_spread_evenly_over_racks_within_each_zone(
    nodes: list[NodeRecord], replicas: int
) -> None:
    ids = list_used_nodes((), run_placement([build_service(replicas, ZONE, RACK)], nodes))
    zones = count_by_label(nodes, {n.id for n in nodes}, "zone")
    assert is_even(count_by_label(nodes, ids, "zone"), zones)
    for zone in zones:
        within = [n for n in nodes if n.labels.get("zone", "") == zone]
        room = count_by_label(within, {n.id for n in within}, "rack")
        assert is_even(count_by_label(within, ids, "rack"), room)


@given(clusters(), st.integers(0, 10), st.integers(0, 10))
def test_scaling_down_keeps_tasks_evenly_spread(
    nodes: list[NodeRecord], more: int, fewer: int
) -> None:
    assume(fewer <= more)
    changes = run_placement([build_service(more, ZONE)], nodes)
    ids = list_used_nodes(
        changes.create, run_placement([build_service(fewer, ZONE)], nodes, changes.create)
    )
    assert len(ids) == min(fewer, len(nodes))
    assert is_even(
        count_by_label(nodes, ids, "zone"), count_by_label(nodes, {n.id for n in nodes}, "zone")
    )


@given(clusters(), st.sets(st.integers(0, 8)))
def test_spread_preference_moves_no_existing_task(nodes: list[NodeRecord], where: set[int]) -> None:
    held = [build_task(n.id) for n in nodes if int(n.id[1:]) in where]
    changes = run_placement([build_service(len(held), ZONE, RACK)], nodes, held)
    assert changes.create == ()
    assert changes.remove == ()


@given(clusters(), st.integers(0, 10))
def test_spread_preference_does_not_reduce_number_of_tasks(
    nodes: list[NodeRecord], replicas: int
) -> None:
    with_preference, without = (
        run_placement([build_service(replicas, ZONE)], nodes),
        run_placement([build_service(replicas)], nodes),
    )
    assert len(with_preference.create) == len(without.create)
    assert [s.reason for s in with_preference.skipped] == [s.reason for s in without.skipped]


@given(clusters(), st.integers(1, 4), st.integers(1, 4))
def test_spreading_by_label_that_no_node_has_changes_nothing(
    nodes: list[NodeRecord], first: int, second: int
) -> None:
    bare = [msgspec.structs.replace(n, labels={}) for n in nodes]
    older = build_service(first, name="a", uid=1)
    plain = run_placement([older, build_service(second, name="b", uid=2)], bare)
    preferring = run_placement([older, build_service(second, ZONE, name="b", uid=2)], bare)
    assert list_used_nodes((), plain, "b") == list_used_nodes((), preferring, "b")


def test_spreading_by_label_treats_all_nodes_without_that_label_as_one_group() -> None:
    nodes = [build_node(0), build_node(1), build_node(2), build_node(3, zone="a")]
    assert "n3" in list_used_nodes((), run_placement([build_service(2, ZONE)], nodes))


def test_spread_placement_chooses_the_least_loaded_node_within_a_group() -> None:
    nodes = [build_node(0, zone="a"), build_node(1, zone="a"), build_node(2, zone="b")]
    older = build_service(1, name="old", uid=1)
    changes = run_placement(
        [older, build_service(2, ZONE, uid=2)], nodes, [build_task("n0", "old")]
    )
    assert list_used_nodes((), changes) == {"n1", "n2"}


def test_replacement_task_goes_to_zone_with_fewest_tasks() -> None:
    nodes = [
        build_node(0, zone="a"),
        build_node(1, zone="a"),
        build_node(2, zone="b"),
        build_node(3, zone="b"),
    ]
    held = [build_task("n0"), build_task("n2")]
    states = {n.id: NodeState.READY for n in nodes} | {"n2": NodeState.DOWN}
    changes = place([build_service(2, ZONE)], nodes, states, held, 9.0)
    assert list_used_nodes(held, changes) == {"n0", "n3"}
    assert changes.create[0].reason == "in place of n2: node n2 is down"


# --- the same as looking at everything again for each task ----------------------------------------

Rank = Callable[[NodeRecord], tuple[int, str]]


def choose_naively(
    choose: Callable[..., Any],
    candidates: Sequence[NodeRecord],
    held: Sequence[NodeRecord],
    prefs: Sequence[str],
    rank: Rank,
) -> NodeRecord:
    """Choose one of the `candidates` with a slow but simple model of spreading tasks by node label.

    `held` lists the nodes that already run the service. Pass `min` as `choose` for the node that
    should get a task, or `max` for the node that should lose one.
    """
    for pref in prefs:
        label = pref.removeprefix("spread=node.labels.")
        counts = Counter(n.labels.get(label, "") for n in held)
        groups: dict[str, list[NodeRecord]] = {}
        for candidate in candidates:
            groups.setdefault(candidate.labels.get(label, ""), []).append(candidate)
        keys = {v: (counts[v], choose(map(rank, groups[v])), v) for v in groups}
        value = choose(groups, key=keys.__getitem__)
        candidates, held = groups[value], [n for n in held if n.labels.get(label, "") == value]
    found: NodeRecord = choose(candidates, key=rank)
    return found


def choose_best(
    left: Sequence[NodeRecord], held: Sequence[NodeRecord], prefs: Sequence[str], rank: Rank
) -> NodeRecord:
    return choose_naively(min, left, held, prefs, rank)


def choose_worst(
    left: Sequence[NodeRecord], held: Sequence[NodeRecord], prefs: Sequence[str], rank: Rank
) -> NodeRecord:
    return choose_naively(max, left, held, prefs, rank)


some_prefs = st.sampled_from([(), (ZONE,), (RACK,), (ZONE, RACK), (RACK, ZONE)])
loads = st.lists(st.integers(0, 3), min_size=9, max_size=9)
numbers = st.sets(st.integers(0, 8))


@given(clusters(), some_prefs, loads, numbers, st.integers(0, 9))
def test_nodes_are_ranked_for_task_placement_in_the_same_order_as_by_a_naive_model(
    nodes: list[NodeRecord], prefs: tuple[str, ...], load: list[int], where: set[int], many: int
) -> None:
    """The model recounts the tasks in each zone before every choice. It counts all existing tasks,
    including those on nodes that cannot be chosen, and the real ranking must do the same.
    """

    def rank(candidate: NodeRecord) -> tuple[int, str]:
        return load[int(candidate.id[1:])], candidate.id

    held = [n for n in nodes if int(n.id[1:]) in where]
    rest = [n for n in nodes if n not in held]
    expected, left, now_held = list[NodeRecord](), list(rest), list(held)
    for _ in rest:
        chosen = choose_best(left, now_held, prefs, rank)
        left.remove(chosen)
        now_held.append(chosen)
        expected.append(chosen)
    assert list(best_first(rest, held, prefs, rank)) == expected
    expected, pool, now_held = [], held[:many], list(held)
    for _ in held[:many]:
        chosen = choose_worst(pool, now_held, prefs, rank)
        pool.remove(chosen)
        now_held.remove(chosen)
        expected.append(chosen)
    assert list(worst_first(held[:many], held, prefs, rank)) == expected


@given(clusters(), some_prefs, loads, numbers, numbers, st.integers(0, 9))
def test_spreading_tasks_by_label_chooses_the_same_nodes_as_a_naive_model(
    nodes: list[NodeRecord],
    prefs: tuple[str, ...],
    load: list[int],
    where: set[int],
    shunned: set[int],
    replicas: int,
) -> None:
    """The model picks one node at a time, by the number of tasks in its zone and then by its load.
    It picks a node on which the service was unhealthy only when no other node is left.
    """
    here = [build_task(n.id) for n in nodes if int(n.id[1:]) in where]
    loading = [build_task(n.id, f"o{o}") for n in nodes for o in range(load[int(n.id[1:])])]
    tasks = [*here, *loading]
    has = Counter(t.service_id for t in loading)
    # Older, and complete: what they hold is the load, and their own placement changes nothing.
    others = [build_service(has[ServiceId(f"o{n}")], name=f"o{n}", uid=n + 1) for n in range(3)]
    states = {n.id: NodeState.READY for n in nodes}
    spread_service = build_service(replicas, *prefs, uid=9)
    found = place(
        [spread_service, *others],
        nodes,
        states,
        tasks,
        9.0,
        avoided={"s": {f"n{n}" for n in shunned}},
    )

    def rank(candidate: NodeRecord) -> tuple[int, str]:
        return load[int(candidate.id[1:])] + (int(candidate.id[1:]) in where), candidate.id

    held = [n for n in nodes if int(n.id[1:]) in where]
    expected, left = list[str](), [n for n in nodes if n not in held]
    gone, pool = list[str](), list(held)
    while left and len(held) < replicas:
        fresh = [n for n in left if int(n.id[1:]) not in shunned] or left
        chosen = choose_best(fresh, held, prefs, rank)
        left.remove(chosen)
        held.append(chosen)
        expected.append(chosen.id)
    while len(held) > replicas:
        chosen = choose_worst(pool, held, prefs, rank)
        pool.remove(chosen)
        held.remove(chosen)
        gone.append(chosen.id)
    assert [t.node_id for t in found.create if t.service_id == "s"] == expected
    assert [t.node_id for t in found.remove if t.service_id == "s"] == gone


@given(
    clusters(),
    some_prefs,
    st.lists(st.sampled_from("duw"), min_size=9, max_size=9),
    st.integers(0, 9),
)
def test_scaling_down_removes_the_same_tasks_as_a_naive_model(
    nodes: list[NodeRecord], prefs: tuple[str, ...], kinds: list[str], replicas: int
) -> None:
    """The model removes tasks on down nodes first, then unhealthy tasks, then healthy tasks.

    Within each category, it takes a task from the fullest zone, counting tasks of all categories.
    """
    tasks = [build_task(n.id) for n in nodes]
    of = {n.id: kinds[int(n.id[1:])] for n in nodes}
    states = {i: NodeState.DOWN if kind == "d" else NodeState.READY for i, kind in of.items()}
    unhealthy = {t.id: "unhealthy" for t in tasks if of[t.node_id] == "u"}
    found = place([build_service(replicas, *prefs)], nodes, states, tasks, 9.0, unhealthy=unhealthy)
    gone, held = list[str](), list(nodes)
    while len(held) > replicas:
        pool = next(p for k in "duw" if (p := [n for n in held if of[n.id] == k]))
        chosen = choose_worst(pool, held, prefs, lambda n: (1, n.id))
        held.remove(chosen)
        gone.append(chosen.id)
    shed = [e.task.node_id for e in found.endings if e.reason.startswith("the service has")]
    assert shed == gone
