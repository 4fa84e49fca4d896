"""Tests which files a node should have, and which of its agent's reports are accepted.

tests/property checks the same logic against a model.
"""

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
from tests.harness.components.stores import build_store_view

SERVICE, NODE, OTHER = ServiceId("web"), NodeId("n1"), NodeId("n2")
BOTH = SecretReference(SecretId("s"), "db", "password", mode=0o400, uid=7, previous=True)


def build_task(node_id: NodeId) -> TaskRecord:
    return TaskRecord(
        id=task_id(SERVICE, node_id),
        service_id=SERVICE,
        node_id=node_id,
        state=TaskState.RUNNING,
        created_at=0.0,
    )


def build_service(*references: SecretReference) -> ServiceRecord:
    return ServiceRecord(
        id=SERVICE,
        name="web",
        spec=ServiceSpec(references=references),
        created_at=0.0,
        updated_at=0.0,
    )


def build_rollout(held: int) -> RolloutRecord:
    """Return the rollout of a secret rotation in which all tasks still get version `held`."""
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


def build_view(secret: SecretRecord, *references: SecretReference, held: int | None = None) -> View:
    """Return an in-memory store that has `secret`, and one service with tasks on two nodes."""
    rollouts = [] if held is None else [build_rollout(held)]
    return build_store_view(
        secret, build_service(*references), build_task(NODE), build_task(OTHER), *rollouts
    )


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


def assign_files(
    secret: SecretRecord, *references: SecretReference, held: int | None = None
) -> dict[str, int]:
    """Return the secret version that the manager picks for each of a service's files, by file name.

    If `held` is given, a rotation from that version has begun but has not reached the node.
    """
    assigned = assignments_of(build_view(secret, *references, held=held), NODE)[SERVICE]
    return {file.target: file.version for file in assigned.files}


def test_secret_with_one_version_has_no_previous_version_file(secret: SecretRecord) -> None:
    assert assign_files(secret, BOTH) == {"password": 1}


def test_previous_version_file_holds_the_old_version_during_the_overlap_period(
    secret: SecretRecord,
):
    after = rotated(secret, 1, 1.0, "test", overlap_s=10.0)
    assert assign_files(after, BOTH) == {"password": 2, "password.previous": 1}
    plain = msgspec.structs.replace(BOTH, previous=False)
    assert assign_files(after, plain) == {"password": 2}


def test_current_and_previous_version_file_have_the_same_owner_and_mode(secret: SecretRecord):
    after = rotated(secret, 1, 1.0, "test", overlap_s=10.0)
    assigned = assignments_of(build_view(after, BOTH), NODE)[SERVICE]
    assert [(file.uid, file.mode) for file in assigned.files] == [(7, 0o400)] * 2


def test_file_with_the_previous_password_is_removed_when_the_overlap_period_ends(
    secret: SecretRecord,
):
    after = rotated(secret, 1, 1.0, "test", overlap_s=10.0)
    assert assign_files(retire_due(after, 11.0, ()).record, BOTH) == {"password": 2}


def test_file_for_the_previous_password_never_holds_the_password_from_two_rotations_ago(
    secret: SecretRecord,
) -> None:
    after = rotated(secret, 1, 1.0, "test", overlap_s=100.0)
    after = rotated(after, 1, 2.0, "test", overlap_s=1.0)
    assert assign_files(after, BOTH) == {"password": 3, "password.previous": 2}
    assert assign_files(retire_due(after, 5.0, ()).record, BOTH) == {"password": 3}


def test_rolled_back_version_does_not_become_the_previous_version_file(secret: SecretRecord):
    after = rotated(secret, 1, 1.0, "test", overlap_s=100.0)
    after = made_primary(after, 1, 2.0, overlap_s=0.0)
    assert assign_files(after, BOTH) == {"password": 1}


def test_task_keeps_its_secret_files_unchanged_until_the_rollout_reaches_it(
    secret: SecretRecord,
):
    before = rotated(secret, 1, 1.0, "test", overlap_s=100.0)
    after = rotated(before, 1, 2.0, "test", overlap_s=100.0)
    assert (
        assign_files(after, BOTH, held=2)
        == assign_files(before, BOTH)
        == {"password": 2, "password.previous": 1}
    )
    assert assign_files(after, BOTH) == {"password": 3, "password.previous": 2}


def test_nodes_of_a_service_share_its_cached_assignment(secret: SecretRecord) -> None:
    records, known = build_view(secret, BOTH), Assigned()
    first = assignments_of(records, NODE, known)[SERVICE]
    assert assignments_of(records, OTHER, known)[SERVICE] is first
    assert assignments_of(records, NODE)[SERVICE] == first


def test_cached_assignment_is_recomputed_when_its_records_change(
    secret: SecretRecord,
) -> None:
    known = Assigned()
    after = rotated(secret, 1, 1.0, "test")
    records = build_view(after, BOTH)

    def version() -> int:
        (file, *_) = assignments_of(records, NODE, known)[SERVICE].files
        return file.version

    def put(record: Record) -> None:
        records.put(Stored(record, 1, 1))

    assert version() == 2
    put(secret)
    assert version() == 1
    put(rotated(after, 1, 2.0, "test", overlap_s=10.0))
    put(build_rollout(2))
    assert version() == 2
    put(msgspec.structs.replace(build_rollout(2), finished_at=3.0))
    assert version() == 3
    put(msgspec.structs.replace(build_service(BOTH), spec_number=9))
    assert assignments_of(records, NODE, known)[SERVICE].spec_number == 9


def test_assignment_cache_is_bounded(secret: SecretRecord, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(assignments, "MAX_CACHED", 2)
    records, known = build_view(secret, BOTH), Assigned()
    services = [msgspec.structs.replace(build_service(BOTH), id=f"web-{n}") for n in range(6)]
    for service in services:
        records.put(Stored(service, 1, 1))
        last = known.get(records, build_task(NODE), service)
        assert len(known._last) <= 2
    records.put(Stored(services[4], 2, 2))
    known.get(records, build_task(NODE), services[4])  # replacing an entry evicts no other
    assert known.get(records, build_task(NODE), services[5]) is last


def test_service_pinned_to_an_expired_secret_version_gets_no_file(
    secret: SecretRecord,
) -> None:
    after = rotated(rotated(secret, 1, 1.0, "test", overlap_s=1.0), 1, 1.5, "test", overlap_s=100.0)
    after = retire_due(after, 5.0, ()).record
    assert [resolve(after, wanted) for wanted in (None, 1, 2, 3, 4)] == [3, None, 2, 3, None]
    assert assign_files(after, replace(BOTH, version=1)) == {}
    assert assign_files(after, replace(BOTH, version=2), held=3) == {"password": 2}


def test_a_secret_that_is_gone_yields_no_file(secret: SecretRecord) -> None:
    assert assign_files(secret, replace(BOTH, secret_id="gone")) == {}


def test_node_is_not_assigned_a_service_that_is_removed_or_may_not_run_there(secret: SecretRecord):
    reserved = NodeRecord(id=NODE, name="n1", created_at=0.0, reserved_for=("team=blue",))
    records = build_store_view(secret, build_service(BOTH), build_task(NODE), reserved)
    assert assignments_of(records, NODE) == assignments_of(records, NODE, refused={SERVICE}) == {}
    assert assignments_of(records, NODE, refused=()).keys() == {SERVICE}
    assert assignments_of(build_store_view(secret, build_task(NODE)), NODE) == {}


def assign_with_spec(*records: Record, **spec: object) -> wire.ServiceAssignment:
    record = replace(build_service(), spec=ServiceSpec(**spec), spec_number=2)
    return assignments_of(build_store_view(record, build_task(NODE), *records), NODE)[SERVICE]


def test_service_loses_a_removed_unix_account_without_waiting_for_the_rollout(
    secret: SecretRecord,
) -> None:
    held = EarlierSpec(1, ServiceSpec(references=(BOTH,), uid=7, account="postgres"))
    holding = replace(
        build_rollout(1), what=RolloutKind.SERVICE, secret_id=None, before_version=None,
        service_id=SERVICE, before_spec_number=1, held_specs=(held,),
    )  # fmt: skip
    assigned = assign_with_spec(secret, holding, uid=8, account="postgres")
    assert assigned.spec_number == 1
    assert assigned.uid == 7
    assert assigned.account == "postgres"
    assert [file.target for file in assigned.files] == ["password"]
    assert assign_with_spec(secret, holding, account="other").account == ""


@pytest.mark.parametrize(
    ("on_change", "sent"),
    [(None, ("", (), 10.0)), (OnChange("HUP", ("reload",), 3.0), ("HUP", ("reload",), 3.0))],
)
def test_node_is_sent_the_reload_signal_or_reload_command_of_a_service(
    on_change: OnChange | None, sent: tuple
):
    assignment = assign_with_spec(on_change=on_change)
    assert (
        assignment.on_change_signal,
        assignment.on_change_command,
        assignment.on_change_timeout_s,
    ) == sent


@pytest.mark.parametrize(("loss", "wipes"), [(LeaseLoss.KEEP, False), (LeaseLoss.WIPE, True)])
def test_template_inserts_only_secrets_and_configs_that_are_delivered_to_its_service(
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
    app, password, other = assign_with_spec(secret, plain, template, references=references).files
    assert app.template == (
        wire.Inserted("db", "s", 1, wipes, 5.0, False),
        wire.Inserted("db", "c", 1, False, None, True),
    )
    assert password.wipe_on_lease_loss == wipes
    assert password.template is None
    assert other.template is None
    without_secrets = replace(template, template=())
    app, *_ = assign_with_spec(secret, plain, without_secrets, references=references).files
    assert [inserted.secret_id for inserted in app.template] == ["c"]


def test_assignment_difference_lists_new_changed_and_removed_services() -> None:
    same, before, after = (assign_with_spec(uid=uid) for uid in (1, 2, 3))
    sent = {"same": same, "changed": before, "removed": same}
    found = difference(sent, {"same": same, "changed": after, "new": before})
    assert found.changed == (after, before)
    assert found.removed == ("removed",)
    assert difference(sent, {})
    assert difference({}, sent)
    assert not difference(sent, sent)


def test_health_check_type_is_derived_from_its_settings() -> None:
    checks = (Health(command=("true",)), Health(url="http://127.0.0.1/"), Health(process=True))
    assert [health_assigned(check).kind for check in checks] == ["exec", "http", "process"]
    assert health_assigned(None) is None


STATUS = TaskStatusRecord(id="t", spec_number=1, mounted=(MountedVersion("s", 1, 0.0),), at=0.0)


@pytest.mark.parametrize(
    ("change", "counts"),
    [({"at": 1.0}, True), ({"spec_number": 2}, False), ({"mounted": ()}, False)],
)
def test_health_results_are_discarded_when_the_spec_or_secret_versions_change(
    change: dict, counts: bool
) -> None:
    results = {"healthy": False, "health_detail": "down", "health_at": 1.0, "on_change_error": "1"}
    results["notice_codes"] = ("not_notified",)
    volumes = (TaskVolume("shop_db"),)
    status, before = replace(STATUS, **change), replace(STATUS, volumes=volumes, **results)
    assert with_health(status, None) == status
    expected = replace(status, volumes=volumes, **(results if counts else {}))
    assert with_health(status, before) == expected


def test_health_report_applies_only_to_the_settings_and_secret_versions_that_were_checked() -> None:
    mounted, other = (wire.VersionKey("s", 1),), (wire.VersionKey("s", 2),)
    assert is_about(wire.HealthReport(SERVICE, 1, mounted, True), STATUS)
    assert not is_about(wire.HealthReport(SERVICE, 2, mounted, True), STATUS)
    assert not is_about(wire.HealthReport(SERVICE, 1, other, True), STATUS)
    assert is_about(wire.OnChangeResult(SERVICE, mounted), STATUS)
    assert not is_about(wire.OnChangeResult(SERVICE, other), STATUS)
    assert is_about(wire.VolumeReport(SERVICE, ()), STATUS)
