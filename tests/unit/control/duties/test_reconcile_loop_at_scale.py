"""Background jobs stay cheap in large clusters. The tests count operations instead of time."""

import itertools
import random
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
import pytest

from strongroom.cluster.control.rules.placement.placement import place
from strongroom.cluster.control.rules.rotations.retention import expiring, next_warning
from strongroom.cluster.control.rules.secrets.versions import may_retire
from strongroom.cluster.protocol.ids import NodeId, ServiceId, VersionNumber
from strongroom.cluster.store.records.members import NodeRecord, NodeState
from strongroom.cluster.store.records.secrets import (
    RotationSchedule,
    SecretRecord,
    SecretVersion,
    VersionState,
)
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    task_id,
)
from strongroom.cluster.store.view import Stored, View
from tests.unit.control.duties.counted_lines import LineCounter
from tests.unit.control.lab import ControlLab


class CountedStates(Mapping[str, NodeState]):
    """A mapping from node id to node state, in which every node is ready. It counts lookups, so
    that a test can measure how much work task placement does.
    """

    def __init__(self, node_ids: list[str]) -> None:
        self._ids = node_ids
        self.looks = 0

    def __getitem__(self, key: str) -> NodeState:
        self.looks += 1
        return NodeState.READY

    def __iter__(self) -> Iterator[str]:
        return iter(self._ids)

    def __len__(self) -> int:
        return len(self._ids)


@pytest.mark.parametrize("services", [20, 40])
def test_placement_does_not_scan_all_nodes_for_fully_placed_services(services: int) -> None:
    nodes = [NodeRecord(id=f"n{n:03}", name=f"n{n}", created_at=0.0) for n in range(100)]
    records = [
        ServiceRecord(
            id=f"s{n:03}", name=f"s{n}", spec=ServiceSpec(replicas=2, uid=21_000 + n),
            created_at=0.0, updated_at=0.0,
        )
        for n in range(services)
    ]  # fmt: skip
    tasks = [
        TaskRecord(
            id=task_id(ServiceId(service.id), NodeId(node.id)), service_id=ServiceId(service.id),
            node_id=NodeId(node.id), state=TaskState.RUNNING, created_at=0.0,
        )
        for service in records for node in nodes[:2]
    ]  # fmt: skip
    states = CountedStates([node.id for node in nodes])
    changes = place(records, nodes, states, tasks, 1.0)
    assert changes.create == ()
    assert changes.remove == ()
    assert changes.skipped == ()
    assert states.looks <= 2 * len(tasks)
    states.looks = 0
    place([*records, msgspec.structs.replace(records[0], id="new")], nodes, states, tasks, 1.0)
    assert states.looks >= len(nodes)


class CountedId(str):
    """A node id that counts comparisons, to measure the cost of sorting and searching."""

    __slots__ = ()
    compared = 0

    def __lt__(self, other: str) -> bool:
        CountedId.compared += 1
        return str.__lt__(self, other)

    def __gt__(self, other: str) -> bool:
        CountedId.compared += 1
        return str.__gt__(self, other)

    def __eq__(self, other: object) -> bool:
        CountedId.compared += 1
        return str.__eq__(self, other)

    __hash__ = str.__hash__


class CountedLabels(dict[str, str]):
    """A dictionary of node labels that counts its lookups."""

    looks = 0

    def get(self, key: str, default: Any = None) -> Any:
        CountedLabels.looks += 1
        return super().get(key, default)


@pytest.mark.parametrize("labels", [0, 1, 2])
@pytest.mark.parametrize("before", [0, 150])
def test_adding_or_removing_replicas_does_not_scan_all_nodes_per_replica(before: int, labels: int):
    nodes = [
        NodeRecord(
            id=CountedId(f"n{n:03}"), name=f"n{n}", created_at=0.0,
            labels=CountedLabels({"l0": str(n % 60), "l1": str(n % 7)}),
        )
        for n in range(300)
    ]  # fmt: skip
    prefs = tuple(f"spread=node.labels.l{n}" for n in range(labels))
    spec = ServiceSpec(replicas=5 if before else 150, uid=7, placement_prefs=prefs)
    service = ServiceRecord(id="s", name="s", spec=spec, created_at=0.0, updated_at=0.0)
    tasks = [
        TaskRecord(
            id=task_id(ServiceId("s"), NodeId(node.id)), service_id=ServiceId("s"),
            node_id=NodeId(node.id), state=TaskState.RUNNING, created_at=0.0,
        )
        for node in nodes[:before]
    ]  # fmt: skip
    states = {node.id: NodeState.READY for node in nodes}
    CountedId.compared = CountedLabels.looks = 0
    changes = place([service], nodes, states, tasks, 1.0)
    assert (len(changes.create), len(changes.remove)) == ((0, 145) if before else (150, 0))
    # Sorting is about eight comparisons a node; looking at all of them for each is 22,000 at least.
    assert CountedId.compared < 30 * len(nodes)
    assert CountedLabels.looks <= 2 * labels * len(nodes)


async def test_placement_cost_is_linear_in_number_of_unplaceable_services(lab: ControlLab):
    """A cluster can accumulate hundreds of services whose constraints no node meets. The placement
    job has to reconsider them, so a quadratic cost would delay the placement of all other services.
    """
    await lab.join("n1")
    duty = lab.duty()
    looks: list[int] = []
    for number in range(120):
        await lab.create_service(f"waits-{number}", constraints=("node.name==none",))
        if number in {59, 119}:
            await lab.run_rounds(duty)
            duty.look_again()
            lines = LineCounter()
            with lines.counting():
                await duty.round()
            looks.append(lines.run)
    few, many = looks
    assert few > 60, "a look at each is counted"
    assert many < 2.2 * few


def build_secrets() -> list[SecretRecord]:
    """Return sample secret records with up to three old versions each, in every combination of the
    states active and retired. Randomly chosen versions have an expiry time.
    """
    states = (VersionState.ACTIVE, VersionState.RETIRED)
    draw = random.Random(5)
    found: list[SecretRecord] = []
    for count in range(4):
        for chosen in itertools.product(states, repeat=count):
            for _ in range(4):
                versions = [
                    SecretVersion(
                        VersionNumber(number + 1), state, 1, 0.0, "test",
                        destroyed=state is VersionState.RETIRED and draw.random() < 0.3,
                        expires_at=draw.choice([None, 5.0]),
                    )
                    for number, state in enumerate([*chosen, VersionState.PRIMARY])
                ]  # fmt: skip
                found.append(
                    SecretRecord(
                        id=f"s{len(found)}", name=f"s{len(found)}", versions=tuple(versions),
                        next_number=len(versions) + 1, created_at=0.0, updated_at=0.0,
                        keep=draw.choice([0, 1, 2]),
                    )
                )  # fmt: skip
    return found


def test_deadline_index_lists_exactly_the_secrets_that_have_a_time_limited_version():
    view = View(str.encode)
    known = build_secrets()
    for secret in known:
        view.put(Stored(secret, 1, 1))
    asks = {
        secret.id
        for secret in known
        if may_retire(secret)
        or next_warning([secret], 0.0) is not None
        or any(expiring([secret], 0.0))
    }
    assert {stored.record.id for stored in view.secrets_with_deadlines()} == asks
    assert 0 < len(asks) < len(known)


def test_rotation_schedule_index_lists_a_secret_only_while_it_has_a_schedule() -> None:
    view = View(str.encode)
    secret = build_secrets()[0]
    view.put(Stored(secret, 1, 1))
    assert view.secrets_scheduled() == ()
    schedule = RotationSchedule(60.0, "hex")
    view.put(Stored(msgspec.structs.replace(secret, schedule=schedule), 2, 2))
    assert [stored.record.id for stored in view.secrets_scheduled()] == [secret.id]
    view.put(Stored(secret, 3, 3))
    assert view.secrets_scheduled() == ()
