"""A node is assigned exactly the secrets that the services of its running tasks refer to."""

from dataclasses import dataclass

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.dispatcher.assignments import Assigned, assignments_of, difference
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.secrets import (
    ConfigRecord,
    SecretRecord,
    SecretVersion,
    VersionState,
)
from strongroom.cluster.store.records.services import (
    SecretReference,
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    UpdatePolicy,
    task_id,
)
from strongroom.cluster.store.view import Stored, View
from tests.harness.components.stores import build_store_view

SECRETS, SERVICES, NODES = ("s1", "s2", "s3"), ("a", "b", "c"), ("n1", "n2")
HERE = NodeId("n1")


@dataclass(frozen=True)
class ClusterState:
    """The task, service and secret records of a small random cluster."""

    tasks: tuple[TaskRecord, ...]
    services: dict[str, ServiceRecord]
    secrets: dict[str, SecretRecord]

    @property
    def view(self) -> View:
        return build_store_view(*self.tasks, *self.services.values(), *self.secrets.values())


@st.composite
def secrets(draw: st.DrawFn, name: str) -> SecretRecord:
    others = draw(
        st.lists(st.sampled_from([VersionState.ACTIVE, VersionState.RETIRED]), max_size=3)
    )
    states = [*others, VersionState.PRIMARY]
    return SecretRecord(
        id=name,
        name=f"name-{name}",
        versions=tuple(
            SecretVersion(
                VersionNumber(number),
                state,
                1,
                0.0,
                "test",
                left_turn=0 if state is VersionState.PRIMARY else number,
            )
            for number, state in enumerate(states, 1)
        ),
        next_number=len(states) + 1,
        created_at=0.0,
        updated_at=0.0,
    )


@st.composite
def services(draw: st.DrawFn, name: str) -> ServiceRecord:
    reference = st.tuples(st.sampled_from(SECRETS), st.integers(0, 5), st.booleans())
    wanted = draw(st.lists(reference, max_size=4))
    references = tuple(
        SecretReference(
            secret_id=SecretId(secret),
            source=secret,
            target=f"file-{position}",
            version=VersionNumber(number) if number else None,
            previous=previous and not number,
        )
        for position, (secret, number, previous) in enumerate(wanted)
    )
    spec = ServiceSpec(references=references, uid=draw(st.integers(1, 3)))
    return ServiceRecord(
        id=name,
        name=f"name-{name}",
        spec=spec,
        previous_spec=ServiceSpec(references=(SecretReference(SecretId("s3"), "s3", "old"),)),
        spec_number=draw(st.integers(1, 2)),
        created_at=0.0,
        updated_at=0.0,
    )


@st.composite
def worlds(draw: st.DrawFn) -> ClusterState:
    pairs = draw(st.sets(st.tuples(st.sampled_from(SERVICES), st.sampled_from(NODES))))
    tasks = tuple(
        TaskRecord(
            id=task_id(ServiceId(service), NodeId(node)),
            service_id=ServiceId(service),
            node_id=NodeId(node),
            state=draw(st.sampled_from(TaskState)),
            created_at=0.0,
        )
        for service, node in sorted(pairs)
    )
    there = draw(st.sets(st.sampled_from(SERVICES)))
    kept = draw(st.sets(st.sampled_from(SECRETS)))
    return ClusterState(
        tasks,
        {name: draw(services(name)) for name in sorted(there)},
        {name: draw(secrets(name)) for name in sorted(kept)},
    )


def list_expected_files(world: ClusterState, node: str) -> set[tuple[str, str, str, int]]:
    """Return (service id, file name, secret id, version) for each secret file that `node` should
    have.
    """
    files: set[tuple[str, str, str, int]] = set()
    for task in world.tasks:
        if task.node_id != node or task.state.value != "running":
            continue
        if task.service_id not in world.services:
            continue
        for reference in world.services[task.service_id].spec.references:
            if reference.secret_id not in world.secrets:
                continue
            versions = world.secrets[reference.secret_id].versions
            before = versions[-2] if len(versions) > 1 else None
            if reference.previous and before is not None and before.state.value == "active":
                target = f"{reference.target}.previous"
                files.add((task.service_id, target, reference.secret_id, before.number))
            for version in versions:
                follows = reference.version is None and version.state.value == "primary"
                pinned = reference.version == version.number and version.state.value != "retired"
                if follows or pinned:
                    files.add(
                        (task.service_id, reference.target, reference.secret_id, version.number)
                    )
    return files


@pytest.mark.threat("T-05")
@given(worlds())
def test_secrets_assigned_to_each_node_match_a_reference_model(world: ClusterState) -> None:
    assigned = assignments_of(world.view, HERE)
    files = {
        (key, file.target, file.secret_id, file.version)
        for key, assignment in assigned.items()
        for file in assignment.files
    }
    assert files == list_expected_files(world, HERE)
    running = {t.service_id for t in world.tasks if t.node_id == HERE and t.state == "running"}
    assert set(assigned) == running & set(world.services)


@given(worlds())
def test_node_assignment_carries_the_name_uid_and_spec_version_of_its_service(world: ClusterState):
    for key, assignment in assignments_of(world.view, HERE).items():
        service = world.services[key]
        assert assignment.name == service.name
        assert assignment.uid == service.spec.uid
        assert assignment.spec_number == service.spec_number
        assert {(version.secret_id, version.version) for version in assignment.versions} == {
            (file.secret_id, file.version) for file in assignment.files
        }


@given(worlds(), worlds())
def test_applying_a_delta_to_a_nodes_old_assignments_gives_its_new_assignments(
    before: ClusterState, now: ClusterState
) -> None:
    sent, desired = assignments_of(before.view, HERE), assignments_of(now.view, HERE)
    change = difference(sent, desired)
    applied = {key: value for key, value in sent.items() if key not in change.removed}
    applied |= {assignment.service_id: assignment for assignment in change.changed}
    assert applied == desired
    assert bool(change) == (sent != desired)
    assert not any(sent.get(assignment.service_id) == assignment for assignment in change.changed)
    assert set(change.removed) <= set(sent)


def as_config(secret: SecretRecord) -> ConfigRecord:
    fields = msgspec.structs.asdict(secret)
    return ConfigRecord(**{k: v for k, v in fields.items() if k in ConfigRecord.__struct_fields__})


def build_task(service: str, node: str) -> TaskRecord:
    return TaskRecord(
        id=task_id(ServiceId(service), NodeId(node)),
        service_id=ServiceId(service),
        node_id=NodeId(node),
        state=TaskState.RUNNING,
        created_at=0.0,
    )


@st.composite
def rollouts(draw: st.DrawFn) -> deliveries.RolloutRecord:
    """Draw a staged rollout of a secret or service, which has released some of the tasks."""
    subject = draw(st.sampled_from(SECRETS + SERVICES))
    targets = tuple(
        deliveries.RolloutTarget(service, node, released_at=draw(st.sampled_from([None, 1.0])))
        for service in SERVICES
        for node in NODES
    )
    if subject in SECRETS:
        what = deliveries.RolloutKind.ROTATE
        fields = {"secret_id": subject, "before_version": draw(st.integers(1, 3))}
    else:
        what, spec = deliveries.RolloutKind.SERVICE, draw(services(subject)).spec
        held = (deliveries.EarlierSpec(7, spec),)
        fields = {"service_id": subject, "before_spec_number": 7, "held_specs": held}
    return deliveries.RolloutRecord(
        id=f"rollout-{subject}",
        what=what,
        name=subject,
        targets=targets,
        started_at=0.0,
        started_by="test",
        policy=UpdatePolicy(),
        finished_at=draw(st.sampled_from([None, None, 2.0])),
        **fields,
    )


def sources(name: str) -> st.SearchStrategy[Record]:
    return secrets(name).map(as_config) if name == SECRETS[-1] else secrets(name)


RECORDS = st.one_of(
    st.sampled_from(SECRETS).flatmap(sources),
    st.sampled_from(SERVICES).flatmap(services),
    st.builds(build_task, st.sampled_from(SERVICES), st.sampled_from(NODES)),
    rollouts(),
)


@pytest.mark.threat("T-05")
@given(
    st.tuples(*map(sources, SECRETS), *map(services, SERVICES)),
    st.lists(rollouts(), max_size=3),
    st.lists(
        st.tuples(RECORDS, st.sampled_from(["put", "put", "put", "drop"]), st.sampled_from(NODES)),
        min_size=8,
        max_size=16,
    ),
)
def test_cached_assignments_equal_the_full_computation_after_any_changes(
    records: tuple[Record, ...], begun: list[Record], changes: list[tuple[Record, str, NodeId]]
) -> None:
    tasks = (build_task(service, node) for service in SERVICES for node in NODES)
    view, cache = build_store_view(*records, *tasks, *begun), Assigned()
    assignments_of(view, HERE, cache)
    for revision, (record, verb, node) in enumerate(changes, 2):
        if verb == "put":
            view.put(Stored(record, revision, revision))
        else:
            view.drop(record.kind, record.id)
        assert assignments_of(view, node, cache) == assignments_of(view, node)
