"""Tests how operators create, list, rotate and remove secrets."""

import asyncio

import pytest

from strongroom.cluster.control.operations.contents import MAX_VALUE_BYTES
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    InvalidName,
    InvalidRequest,
    PayloadTooLarge,
    PermissionDenied,
    RequestIdReused,
    SecretInUse,
    SecretNotFound,
)
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.deliveries import ReceiptRecord, TargetState, receipt_id
from strongroom.cluster.store.steps import Create, Remove, Write
from tests.unit.control.lab import AUDITOR, DEPLOYER, ControlLab, build_service_draft

CANARY = b"canary-5d1c0a"


def get_secret_id(lab: ControlLab, name: str) -> SecretId:
    stored = lab.view.secret_by_name(name)
    assert stored is not None
    return SecretId(stored.record.id)


def read_value(lab: ControlLab, name: str, version: int) -> bytes:
    return lab.store.open_value(get_secret_id(lab, name), VersionNumber(version)).reveal()


async def test_created_secret_stores_its_binary_value_as_version_1(lab: ControlLab) -> None:
    response = await lab.secrets.create(
        lab.context(), "db", {"team": "red"}, SecretBytes(b"\x00binary\xff")
    )
    assert response.status == 201
    assert response.body["name"] == "db"
    assert response.body["version"] == 1
    assert response.body["revision"] == str(lab.store.revision(lab.view.revision))
    assert read_value(lab, "db", 1) == b"\x00binary\xff"


async def test_responses_and_lists_contain_no_secret_value(lab: ControlLab) -> None:
    await lab.create_secret("db", CANARY)
    response = await lab.secrets.rotate(lab.context(), "db", SecretBytes(CANARY + b"2"))
    shown = [
        response,
        response.body,
        lab.secrets.list(AUDITOR).entries,
        lab.secrets.inspect(AUDITOR, "db"),
    ]
    assert CANARY.decode() not in repr(shown)
    assert all(CANARY not in r.record.answer for r in lab.view.requests.values())


async def test_secret_values_outside_the_size_limits_are_refused(lab: ControlLab) -> None:
    with pytest.raises(PayloadTooLarge):
        await lab.create_secret("db", bytes(MAX_VALUE_BYTES + 1))
    with pytest.raises(InvalidRequest, match="empty"):
        await lab.create_secret("db", b"")


async def test_value_of_the_maximum_size_is_stored(lab: ControlLab) -> None:
    await lab.create_secret("db", bytes(MAX_VALUE_BYTES))
    assert len(read_value(lab, "db", 1)) == MAX_VALUE_BYTES


async def test_secret_names_that_differ_only_in_case_conflict(lab: ControlLab) -> None:
    await lab.create_secret("Db")
    with pytest.raises(AlreadyExists):
        await lab.create_secret("dB")
    with pytest.raises(SecretNotFound):
        lab.secrets.inspect(AUDITOR, "db")


async def test_two_managers_cannot_create_secrets_with_the_same_name(
    lab: ControlLab, second: ControlLab
) -> None:
    results = await asyncio.gather(
        lab.create_secret("db", b"1"), second.create_secret("DB", b"2"), return_exceptions=True
    )
    assert [type(result) for result in results if result] == [AlreadyExists]
    assert len(lab.secrets.list(AUDITOR).entries) == 1


@pytest.mark.parametrize("name", ["", ".x", "a/b", "a" * 65, "../x"])
async def test_invalid_secret_names_are_refused(lab: ControlLab, name: str) -> None:
    with pytest.raises(InvalidName):
        await lab.create_secret(name)


async def test_resent_request_gets_the_original_response(lab: ControlLab) -> None:
    context = lab.context()
    first = await lab.secrets.create(context, "db", {}, SecretBytes(b"1"))
    await lab.create_secret("other")
    again = await lab.secrets.create(context, "db", {}, SecretBytes(b"1"))
    assert again == first
    assert len(lab.secrets.list(AUDITOR).entries) == 2


async def test_request_id_already_used_by_another_caller_is_refused(lab: ControlLab) -> None:
    context = lab.context()
    await lab.secrets.create(context, "db", {}, SecretBytes(b"1"))
    with pytest.raises(RequestIdReused):
        await lab.secrets.create(
            lab.context(DEPLOYER, context.request_id), "x", {"team": "red"}, SecretBytes(b"1")
        )


async def test_concurrent_resends_are_carried_out_once(lab: ControlLab, second: ControlLab) -> None:
    await lab.create_secret("db")
    await second.view.wait_for(lab.view.revision, 30)
    context = lab.context()
    response, repeated = await asyncio.gather(
        lab.secrets.rotate(context, "db", SecretBytes(b"2")),
        second.secrets.rotate(context, "db", SecretBytes(b"2")),
    )
    assert response == repeated
    assert response.body["version"] == 2


async def test_rotation_makes_the_new_version_current_while_the_old_version_stays_valid(
    lab: ControlLab,
) -> None:
    await lab.create_secret("db", b"1")
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    shown = lab.secrets.inspect(AUDITOR, "db")
    states = {v["number"]: v["state"] for v in shown["versions"]}  # type: ignore[index,union-attr,call-overload]  # JSON
    assert states == {1: "active", 2: "primary"}
    assert [read_value(lab, "db", number) for number in (1, 2)] == [b"1", b"2"]


async def test_pinned_secret_version_survives_rotations(lab: ControlLab) -> None:
    await lab.create_secret("db", b"1")
    pinned = ReferenceDraft(source="db", version=1)
    await lab.services.create(lab.context(), build_service_draft("web", references=(pinned,)))
    for value in (b"2", b"3"):
        await lab.secrets.rotate(lab.context(), "db", SecretBytes(value))
    await lab.run_rounds(lab.duty())
    assert read_value(lab, "db", 1) == b"1"


async def test_rollout_finishes_when_the_task_reports_the_new_version(lab: ControlLab) -> None:
    await lab.create_secret("db")
    node_id = await lab.join("n1")
    await lab.create_service("web", "db")
    duty = lab.duty()
    await lab.run_rounds(duty)
    response = await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    rollout = str(response.body["rollout"])
    await lab.report_mounted("web", node_id, {"db": 1})
    await lab.run_rounds(duty)
    stored = lab.view.rollouts.get(rollout)
    assert stored is not None
    assert [target.state for target in stored.record.targets] == [TargetState.RELEASED]
    await lab.report_mounted("web", node_id, {"db": 2})
    await lab.run_rounds(duty)
    stored = lab.view.rollouts.get(rollout)
    assert stored is not None
    assert [target.state for target in stored.record.targets] == [TargetState.DONE]
    assert stored.record.finished_at is not None


async def test_rotating_a_secret_again_supersedes_its_unfinished_rollout(lab: ControlLab) -> None:
    await lab.create_secret("db")
    await lab.join("n1")
    await lab.create_service("web", "db")
    await lab.run_rounds(lab.duty())
    first = await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    second = await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"3"))
    stored = lab.view.rollouts.get(str(first.body["rollout"]))
    assert stored is not None
    assert stored.record.superseded_by == second.body["rollout"]


async def test_secret_in_use_is_not_removed(lab: ControlLab) -> None:
    await lab.create_secret("db")
    await lab.create_service("web", "db")
    with pytest.raises(SecretInUse, match="service 'web'"):
        await lab.secrets.remove(lab.context(), "db")


async def test_secret_that_a_service_needs_for_rollback_cannot_be_removed(lab: ControlLab) -> None:
    await lab.create_secret("db")
    await lab.create_service("web", "db")
    await lab.services.update(lab.context(), "web", build_service_draft("web"))
    with pytest.raises(SecretInUse, match="previous spec of service 'web'"):
        await lab.secrets.remove(lab.context(), "db")
    await lab.services.update(lab.context(), "web", build_service_draft("web", replicas=2))
    await lab.secrets.remove(lab.context(), "db")
    assert lab.secrets.list(AUDITOR).entries == []
    assert len(lab.view.secret_values) == 0


async def test_secret_cannot_be_removed_while_a_task_of_a_removed_service_still_has_it(
    lab: ControlLab,
):
    await lab.create_secret("db")
    node_id = await lab.join("n1")
    service = await lab.create_service("web", "db")
    await lab.run_rounds(lab.duty())
    (task,) = lab.view.tasks_of_service(service.record.id)  # type: ignore[arg-type]  # a plain id
    secret_id = get_secret_id(lab, "db")
    receipt = ReceiptRecord(
        id=receipt_id(secret_id, VersionNumber(1), node_id, task.record.service_id),
        secret_id=secret_id,
        version=VersionNumber(1),
        node_id=node_id,
        service_id=task.record.service_id,
        issued_at=0.0,
        issued_by="m1",  # type: ignore[arg-type]  # a plain id
    )
    await lab.store.commit(Write((Create(receipt),)))
    name = lab.view.names.get("service/web")
    assert name is not None
    await lab.store.commit(Write((Remove(service), Remove(name))))
    with pytest.raises(SecretInUse, match="a task on node 'n1'"):
        await lab.secrets.remove(lab.context(), "db")
    await lab.run_rounds(lab.duty())
    await lab.secrets.remove(lab.context(), "db")


async def test_concurrent_secret_removal_and_attachment_cannot_both_succeed(
    lab: ControlLab, second: ControlLab
) -> None:
    """One manager may remove a secret while another creates a service that uses it, before either
    sees the other's write. If both succeeded, the service would refer to a secret that does not
    exist.
    """
    for number in range(5):
        name = f"db{number}"
        await lab.create_secret(name)
        await second.view.wait_for(lab.view.revision, 30)
        results = await asyncio.gather(
            lab.secrets.remove(lab.context(), name),
            second.services.create(second.context(), build_service_draft(f"web{number}", name)),
            return_exceptions=True,
        )
        assert sum(isinstance(result, Exception) for result in results) == 1


async def test_deployer_accesses_only_secrets_with_their_labels(lab: ControlLab) -> None:
    await lab.create_secret("red-db", team="red")
    await lab.create_secret("blue-db", team="blue")
    assert [secret["name"] for secret in lab.secrets.list(DEPLOYER).entries] == ["red-db"]
    assert lab.secrets.inspect(DEPLOYER, "red-db")["name"] == "red-db"
    denials = []
    for name in ("blue-db", "absent"):
        with pytest.raises(PermissionDenied) as denied:
            lab.secrets.inspect(DEPLOYER, name)
        denials.append(denied.value.message)
    assert len(set(denials)) == 1
    with pytest.raises(PermissionDenied):
        await lab.secrets.create(lab.context(DEPLOYER), "x", {}, SecretBytes(b"1"))
    with pytest.raises(PermissionDenied):
        await lab.secrets.set_labels(
            lab.context(DEPLOYER), "red-db", LabelChange(add={"team": "blue"})
        )
    await lab.secrets.set_labels(lab.context(DEPLOYER), "red-db", LabelChange(add={"env": "dev"}))


async def test_list_filters_by_label_and_prefix(lab: ControlLab) -> None:
    await lab.create_secret("a1", env="dev")
    await lab.create_secret("a2", env="live")
    await lab.create_secret("b1", env="dev")
    listed = lab.secrets.list(AUDITOR, labels=["env=dev"], prefix="a").entries
    assert [secret["name"] for secret in listed] == ["a1"]
