"""What a node is assigned, and which of its reports count; tests/property has a model of it."""

import msgspec
import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.secrets.versions import (
    first_version,
    made_primary,
    retire_due,
    rotated,
)
from strongroom.cluster.dispatcher import assignments
from strongroom.cluster.dispatcher.assignments import (
    Assigned,
    assignments_of,
    difference,
    health_assigned,
    is_about,
    resolve,
    with_health,
)
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.store.records.deliveries import EarlierSpec, RolloutKind, RolloutRecord
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord
from strongroom.cluster.store.records.services import (
    Health,
    LeaseLoss,
    MountedVersion,
    OnChange,
    SecretReference,
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    TaskStatusRecord,
    TaskVolume,
    UpdatePolicy,
    task_id,
)
from strongroom.cluster.store.view import Stored, View
from tests.harness.components.stores import view_of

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
    others = []
    for number in range(5):
        other = msgspec.structs.replace(service(BOTH), id=f"other-{number}")
        known.put(other, None, (), assignment)
        assert len(known._last) <= 2
        others.append(other)
    known.put(others[0], None, (), assignment)
    known.put(others[0], None, (), assignment)  # replacing an entry evicts no other
    assert [known.find(other, None, ()) for other in others].count(assignment) == 2


def test_a_cached_assignment_is_only_for_the_same_held_spec_and_sources(
    secret: SecretRecord,
) -> None:
    known, record, sources = Assigned(), service(BOTH), ((secret, None), (secret, 1))
    assignment = assignments_of(view(secret, BOTH), NODE)[SERVICE]
    known.put(record, None, sources, assignment)
    assert known.find(record, None, sources) is assignment
    assert known.find(record, EarlierSpec(1, record.spec), sources) is None
    assert known.find(record, None, sources[:1]) is None
    assert known.find(record, None, ((secret, None), (secret, 2))) is None


def test_a_pinned_version_is_issued_only_while_it_is_primary_or_active(
    secret: SecretRecord,
) -> None:
    after = rotated(rotated(secret, 1, 1.0, "test", overlap_s=1.0), 1, 1.5, "test", overlap_s=100.0)
    after = retire_due(after, 5.0, ()).record
    assert [resolve(after, wanted) for wanted in (None, 1, 2, 3, 4)] == [3, None, 2, 3, None]
    assert files(after, replace(BOTH, version=1)) == {}
    assert files(after, replace(BOTH, version=2), held=3) == {"password": 2}


def test_a_secret_that_is_gone_yields_no_file(secret: SecretRecord) -> None:
    assert files(secret, replace(BOTH, secret_id="gone")) == {}


def test_a_refused_or_removed_service_is_not_assigned(secret: SecretRecord) -> None:
    reserved = NodeRecord(id=NODE, name="n1", created_at=0.0, reserved_for=("team=blue",))
    records = view_of(secret, service(BOTH), task(NODE), reserved)
    assert assignments_of(records, NODE) == assignments_of(records, NODE, refused={SERVICE}) == {}
    assert assignments_of(records, NODE, refused=()).keys() == {SERVICE}
    assert assignments_of(view_of(secret, task(NODE)), NODE) == {}


def assigned_with(*records: Record, **spec: object) -> wire.ServiceAssignment:
    record = replace(service(), spec=ServiceSpec(**spec), spec_number=2)
    return assignments_of(view_of(record, task(NODE), *records), NODE)[SERVICE]


def test_a_held_task_gets_the_held_spec_but_loses_a_removed_account(secret: SecretRecord) -> None:
    held = EarlierSpec(1, ServiceSpec(references=(BOTH,), uid=7, account="postgres"))
    holding = replace(
        rollout(1), what=RolloutKind.SERVICE, secret_id=None, before_version=None,
        service_id=SERVICE, before_spec_number=1, held_specs=(held,),
    )  # fmt: skip
    assigned = assigned_with(secret, holding, uid=8, account="postgres")
    assert assigned.spec_number == 1
    assert assigned.uid == 7
    assert assigned.account == "postgres"
    assert [file.target for file in assigned.files] == ["password"]
    assert assigned_with(secret, holding, account="other").account == ""


@pytest.mark.parametrize(
    ("on_change", "sent"),
    [(None, ("", (), 10.0)), (OnChange("HUP", ("reload",), 3.0), ("HUP", ("reload",), 3.0))],
)
def test_the_action_on_a_change_is_sent(on_change: OnChange | None, sent: tuple) -> None:
    one = assigned_with(on_change=on_change)
    assert (one.on_change_signal, one.on_change_command, one.on_change_timeout_s) == sent


@pytest.mark.parametrize(("loss", "wipes"), [(LeaseLoss.KEEP, False), (LeaseLoss.WIPE, True)])
def test_a_template_inserts_only_what_its_service_gets_on_the_same_terms(
    secret: SecretRecord, loss: LeaseLoss, wipes: bool
) -> None:
    plain = ConfigRecord(
        id="c", name="db", versions=secret.versions, created_at=0.0, updated_at=0.0
    )
    names = ("unreferenced", "gone", "retired", "db")
    template = replace(plain, id="t", name="app", template=names, template_configs=("db",))
    references = (
        SecretReference("c", "db", "plain", config=True),
        SecretReference("t", "app", "app", config=True),
        SecretReference("s", "db", "password", on_lease_loss=loss, lease_s=5.0),
        SecretReference("s", "db", "retired", version=9),
        SecretReference("gone", "gone", "gone"),
    )
    app, password, other = assigned_with(secret, plain, template, references=references).files
    assert app.template == (
        wire.Inserted("db", "s", 1, wipes, 5.0, False),
        wire.Inserted("db", "c", 1, False, None, True),
    )
    assert password.wipe_on_lease_loss == wipes
    assert password.template is None
    assert other.template is None
    without_secrets = replace(template, template=())
    app, *_ = assigned_with(secret, plain, without_secrets, references=references).files
    assert [one.secret_id for one in app.template] == ["c"]


def test_a_difference_has_what_is_new_changed_or_removed() -> None:
    same, before, after = (assigned_with(uid=uid) for uid in (1, 2, 3))
    sent = {"same": same, "changed": before, "removed": same}
    found = difference(sent, {"same": same, "changed": after, "new": before})
    assert found.changed == (after, before)
    assert found.removed == ("removed",)
    assert difference(sent, {})
    assert difference({}, sent)
    assert not difference(sent, sent)


def test_the_kind_of_a_health_check_follows_from_its_settings() -> None:
    checks = (Health(command=("true",)), Health(url="http://127.0.0.1/"), Health(process=True))
    assert [health_assigned(check).kind for check in checks] == ["exec", "http", "process"]
    assert health_assigned(None) is None


STATUS = TaskStatusRecord(id="t", spec_number=1, mounted=(MountedVersion("s", 1, 0.0),), at=0.0)


@pytest.mark.parametrize(
    ("change", "counts"),
    [({"at": 1.0}, True), ({"spec_number": 2}, False), ({"mounted": ()}, False)],
)
def test_results_stay_only_with_the_same_spec_and_versions(change: dict, counts: bool) -> None:
    results = {"healthy": False, "health_detail": "down", "health_at": 1.0, "on_change_error": "1"}
    volumes = (TaskVolume("shop_db"),)
    status, before = replace(STATUS, **change), replace(STATUS, volumes=volumes, **results)
    assert with_health(status, None) == status
    expected = replace(status, volumes=volumes, **(results if counts else {}))
    assert with_health(status, before) == expected


def test_a_report_counts_only_for_what_is_mounted() -> None:
    mounted, other = (wire.VersionKey("s", 1),), (wire.VersionKey("s", 2),)
    assert is_about(wire.HealthReport(SERVICE, 1, mounted, True), STATUS)
    assert not is_about(wire.HealthReport(SERVICE, 2, mounted, True), STATUS)
    assert not is_about(wire.HealthReport(SERVICE, 1, other, True), STATUS)
    assert is_about(wire.OnChangeResult(SERVICE, mounted), STATUS)
    assert not is_about(wire.OnChangeResult(SERVICE, other), STATUS)
    assert is_about(wire.VolumeReport(SERVICE, ()), STATUS)
