"""Which files a reference to both versions yields; the rest is in tests/property."""

import msgspec
import pytest

from strongroom.cluster.control.rules.versions import (
    first_version,
    made_primary,
    retire_due,
    rotated,
)
from strongroom.cluster.dispatcher import assignments
from strongroom.cluster.dispatcher.assignments import Assigned, assignments_of
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.store.records.deliveries import RolloutKind, RolloutRecord
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.secrets import SecretRecord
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
from tests.support.stores import view_of

SERVICE, NODE, OTHER = ServiceId("web"), NodeId("n1"), NodeId("n2")
BOTH = SecretReference(SecretId("s"), "db", "password", mode=0o400, uid=7, previous=True)


def task(node_id: NodeId) -> TaskRecord:
    return TaskRecord(
        id=task_id(SERVICE, node_id),
        service_id=SERVICE,
        node_id=node_id,
        state=TaskState.RUNNING,
        created_at=0.0,
    )


def service(*references: SecretReference) -> ServiceRecord:
    return ServiceRecord(
        id=SERVICE,
        name="web",
        spec=ServiceSpec(references=references),
        created_at=0.0,
        updated_at=0.0,
    )


def rollout(held: int) -> RolloutRecord:
    """Return an open rollout of the secret that holds every task at a version."""
    return RolloutRecord(
        id="r",
        what=RolloutKind.ROTATE,
        name="db",
        secret_id=SecretId("s"),
        targets=(),
        started_at=0.0,
        started_by="test",
        policy=UpdatePolicy(),
        before_version=VersionNumber(held),
    )


def view(secret: SecretRecord, *references: SecretReference, held: int | None = None) -> View:
    """Return the records of one service on two nodes."""
    rollouts = [] if held is None else [rollout(held)]
    return view_of(secret, service(*references), task(NODE), task(OTHER), *rollouts)


@pytest.fixture
def secret() -> SecretRecord:
    return SecretRecord(
        id="s",
        name="db",
        versions=(first_version(1, 0.0, "test"),),
        next_number=2,
        created_at=0.0,
        updated_at=0.0,
    )


def files(
    secret: SecretRecord, *references: SecretReference, held: int | None = None
) -> dict[str, int]:
    """Return the version in each file; `held`: the one that a rollout holds the task at."""
    assigned = assignments_of(view(secret, *references, held=held), NODE)[SERVICE]
    return {file.target: file.version for file in assigned.files}


def test_without_a_version_before_there_is_one_file(secret: SecretRecord) -> None:
    assert files(secret, BOTH) == {"password": 1}


def test_an_active_version_before_is_in_the_second_file(secret: SecretRecord) -> None:
    after = rotated(secret, 1, 1.0, "test", overlap_s=10.0)
    assert files(after, BOTH) == {"password": 2, "password.previous": 1}
    plain = msgspec.structs.replace(BOTH, previous=False)
    assert files(after, plain) == {"password": 2}


def test_both_files_have_one_owner_and_mode(secret: SecretRecord) -> None:
    after = rotated(secret, 1, 1.0, "test", overlap_s=10.0)
    assigned = assignments_of(view(after, BOTH), NODE)[SERVICE]
    assert [(file.uid, file.mode) for file in assigned.files] == [(7, 0o400)] * 2


def test_the_second_file_goes_when_the_version_is_retired(secret: SecretRecord) -> None:
    after = rotated(secret, 1, 1.0, "test", overlap_s=10.0)
    assert files(retire_due(after, 11.0, ()).record, BOTH) == {"password": 2}


def test_an_older_version_that_is_still_active_does_not_take_its_place(
    secret: SecretRecord,
) -> None:
    """The version before is the one that was primary before, not any that is left."""
    after = rotated(secret, 1, 1.0, "test", overlap_s=100.0)
    after = rotated(after, 1, 2.0, "test", overlap_s=1.0)
    assert files(after, BOTH) == {"password": 3, "password.previous": 2}
    assert files(retire_due(after, 5.0, ()).record, BOTH) == {"password": 3}


def test_a_version_that_was_rolled_back_from_is_not_handed_out(secret: SecretRecord) -> None:
    after = rotated(secret, 1, 1.0, "test", overlap_s=100.0)
    after = made_primary(after, 1, 2.0, overlap_s=0.0)
    assert files(after, BOTH) == {"password": 1}


def test_a_task_that_is_held_keeps_both_its_files(secret: SecretRecord) -> None:
    """A rollout that has not reached it changes neither of them."""
    before = rotated(secret, 1, 1.0, "test", overlap_s=100.0)
    after = rotated(before, 1, 2.0, "test", overlap_s=100.0)
    assert (
        files(after, BOTH, held=2) == files(before, BOTH) == {"password": 2, "password.previous": 1}
    )
    assert files(after, BOTH) == {"password": 3, "password.previous": 2}


def test_nodes_share_what_was_computed_from_the_same_records(secret: SecretRecord) -> None:
    records, known = view(secret, BOTH), Assigned()
    first = assignments_of(records, NODE, known)[SERVICE]
    assert assignments_of(records, OTHER, known)[SERVICE] is first
    assert assignments_of(records, NODE)[SERVICE] == first


def test_nothing_is_shared_once_a_record_or_the_version_held_is_another(
    secret: SecretRecord,
) -> None:
    known = Assigned()
    after = rotated(secret, 1, 1.0, "test")
    records = view(after, BOTH)

    def version() -> int:
        (file, *_) = assignments_of(records, NODE, known)[SERVICE].files
        return file.version

    def put(record: Record) -> None:
        records.put(Stored(record, 1, 1))

    assert version() == 2
    put(secret)
    assert version() == 1
    put(rotated(after, 1, 2.0, "test", overlap_s=10.0))
    put(rollout(2))
    assert version() == 2
    put(msgspec.structs.replace(rollout(2), finished_at=3.0))
    assert version() == 3
    put(msgspec.structs.replace(service(BOTH), spec_number=9))
    assert assignments_of(records, NODE, known)[SERVICE].spec_number == 9


def test_so_many_services_are_remembered_at_most(
    secret: SecretRecord, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(assignments, "MAX_CACHED", 2)
    known = Assigned()
    assignment = assignments_of(view(secret, BOTH), NODE)[SERVICE]
    for number in range(5):
        other = msgspec.structs.replace(service(BOTH), id=f"other-{number}")
        known.put(other, None, (), assignment)
    assert len(known._last) <= 2
