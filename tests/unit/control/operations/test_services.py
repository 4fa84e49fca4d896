"""Tests how operators create, inspect, update, roll back and remove services."""

import asyncio

import pytest

from strongroom.cluster.api.bodies import decode_body
from strongroom.cluster.protocol.api.service_specs import (
    OnChangeDraft,
    ReferenceDraft,
    ServiceDraft,
)
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    Conflict,
    InvalidName,
    InvalidReference,
    InvalidRequest,
    PermissionDenied,
    ServiceNotFound,
    StaleVersion,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.deliveries import TargetState
from strongroom.cluster.store.records.services import LeaseLoss
from tests.unit.control.lab import AUDITOR, DEPLOYER, ControlLab, build_service_draft


async def test_update_with_unchanged_spec_keeps_the_rollback_target(lab: ControlLab) -> None:
    """A repeated update, as from a script, must not overwrite the spec that a rollback restores."""
    await lab.create_service("web", replicas=1)
    await lab.services.update(lab.context(), "web", build_service_draft("web", replicas=2))
    draft = build_service_draft("web", replicas=2)
    again = await lab.services.update(lab.context(), "web", draft)
    assert again.body["unchanged"] is True
    assert again.body["spec_number"] == 2
    await lab.services.rollback(lab.context(), "web")
    spec = lab.services.inspect(AUDITOR, "web")["spec"]
    assert isinstance(spec, dict)
    assert spec["replicas"] == 1


async def test_created_service_shows_its_spec(lab: ControlLab) -> None:
    await lab.create_secret("db")
    reference = ReferenceDraft(
        source="db", target="password", mode="0400", uid=0, on_lease_loss=LeaseLoss.WIPE
    )
    response = await lab.services.create(
        lab.context(),
        build_service_draft("web", references=(reference,), constraints=("node.labels.zone == a",)),
    )
    assert response.status == 201
    assert response.body["spec_number"] == 1
    spec = lab.services.inspect(AUDITOR, "web")["spec"]
    assert isinstance(spec, dict)
    assert spec["constraints"] == ["node.labels.zone==a"]
    assert spec["references"] == [
        {
            "source": "db",
            "target": "password",
            "uid": 0,
            "gid": None,
            "mode": "0400",
            "version": "primary",
            "on_lease_loss": "wipe",
            "lease_s": None,
            "previous": False,
            "config": False,
        }
    ]


async def test_concurrent_creations_of_services_with_one_secret_all_succeed(
    lab: ControlLab, second: ControlLab
) -> None:
    """Creating a service also writes the record of each secret that it uses, so concurrent
    creations that share a secret conflict. Managers must retry such transactions instead of
    returning the conflict to the caller.
    """
    await lab.create_secret("db")
    await second.store.barrier()

    async def create(number: int) -> None:
        # The first manager gets its requests at once; those of the second are staggered.
        via = lab if number < 32 else second
        for _ in range(max(number - 31, 0)):
            await via.store.barrier()
        await via.services.create(
            via.context(), build_service_draft(f"s{number}", "db", uid=22_000 + number)
        )

    await asyncio.gather(*map(create, range(48)))
    await lab.store.barrier()
    assert len(lab.view.services) == 48


@pytest.mark.parametrize(
    "reference",
    [
        ReferenceDraft(source="absent"),
        ReferenceDraft(source="db", target="../x"),
        ReferenceDraft(source="db", target="a/b"),
        ReferenceDraft(source="db", target="..data"),
        ReferenceDraft(source="db", mode="4440"),
        ReferenceDraft(source="db", mode=0o4440),
        ReferenceDraft(source="db", mode="0442"),
        ReferenceDraft(source="db", mode="rw"),
        ReferenceDraft(source="db", mode=-1),
        ReferenceDraft(source="db", version=2),
        ReferenceDraft(source="db", version=0),
        ReferenceDraft(source="db", version="newest"),
        ReferenceDraft(source="db", uid=-1),
        ReferenceDraft(source="db", gid=2**31),
    ],
)
@pytest.mark.threat("T-15")
async def test_service_with_invalid_secret_references_is_refused(
    lab: ControlLab, reference: ReferenceDraft
):
    await lab.create_secret("db")
    with pytest.raises(InvalidReference):
        await lab.services.create(
            lab.context(), build_service_draft("web", references=(reference,))
        )
    await lab.services.create(lab.context(), build_service_draft("web", "db"))


@pytest.mark.parametrize(
    "fields",
    [
        {"uid": 0},
        {"replicas": -1},
        {"constraints": ("node.zone==a",)},
        {"constraints": ("node.labels.zone=a",)},
        {"labels": {"a b": "c"}},
        {"on_change": OnChangeDraft()},
        {"on_change": OnChangeDraft(signal="HUP", command=("/bin/true",))},
        {"on_change": OnChangeDraft(signal="KILL")},
        {"on_change": OnChangeDraft(command=("true",))},
        {"on_change": OnChangeDraft(signal="HUP", timeout_s=0)},
        {"on_change": OnChangeDraft(signal="HUP", timeout_s=float("nan"))},
    ],
)
async def test_invalid_service_specs_are_refused(lab: ControlLab, fields: dict[str, object]):
    with pytest.raises(InvalidRequest):
        await lab.services.create(lab.context(), build_service_draft("web", **fields))


@pytest.mark.parametrize("name", ["Web", "web.x", "-web", ""])
async def test_service_names_are_dns_labels(lab: ControlLab, name: str) -> None:
    with pytest.raises(InvalidName):
        await lab.services.create(lab.context(), build_service_draft(name))


async def test_two_secret_references_with_the_same_file_name_are_refused(lab: ControlLab) -> None:
    await lab.create_secret("a")
    await lab.create_secret("b")
    references = (ReferenceDraft(source="a", target="x"), ReferenceDraft(source="b", target="x"))
    with pytest.raises(InvalidReference, match="share the target"):
        await lab.services.create(lab.context(), build_service_draft("web", references=references))


async def test_duplicate_service_name_is_refused(lab: ControlLab) -> None:
    await lab.create_service("web")
    with pytest.raises(AlreadyExists):
        await lab.create_service("web")


async def test_retired_or_unknown_version_cannot_be_pinned(lab: ControlLab) -> None:
    await lab.create_secret("db")
    for value in (b"2", b"3"):
        await lab.secrets.rotate(lab.context(), "db", SecretBytes(value))
    await lab.run_rounds(lab.duty())
    for version, problem in ((1, "is retired, so it cannot be pinned"), (9, "has no version 9")):
        draft = build_service_draft(
            "web", references=(ReferenceDraft(source="db", version=version),)
        )
        with pytest.raises(InvalidReference, match=problem):
            await lab.services.create(lab.context(), draft)


async def test_service_rollback_swaps_the_current_and_the_previous_spec(lab: ControlLab) -> None:
    await lab.create_secret("db")
    await lab.create_service("web", "db", replicas=1)
    await lab.services.update(lab.context(), "web", build_service_draft("web", replicas=2), 1)
    with pytest.raises(StaleVersion):
        await lab.services.update(lab.context(), "web", build_service_draft("web"), 1)
    response = await lab.services.rollback(lab.context(), "web")
    assert response.body["spec_number"] == 3
    service = lab.view.service_by_name("web")
    assert service is not None
    assert [reference.source for reference in service.record.spec.references] == ["db"]
    assert service.record.previous_spec is not None
    assert service.record.previous_spec.replicas == 2


async def test_service_without_a_previous_spec_cannot_roll_back(lab: ControlLab) -> None:
    await lab.create_service("web")
    with pytest.raises(Conflict, match="no previous spec"):
        await lab.services.rollback(lab.context(), "web")


async def test_rotations_keep_a_secret_version_that_a_service_needs_for_rollback(lab: ControlLab):
    await lab.create_secret("db")
    pinned = build_service_draft("web", references=(ReferenceDraft(source="db", version=1),))
    await lab.services.create(lab.context(), pinned)
    await lab.services.update(lab.context(), "web", build_service_draft("web", "db"))
    for value in (b"2", b"3", b"4"):
        await lab.secrets.rotate(lab.context(), "db", SecretBytes(value))
    await lab.run_rounds(lab.duty())
    await lab.services.rollback(lab.context(), "web")
    (reference,) = lab.view.service_by_name("web").record.spec.references
    assert reference.version == 1


async def test_service_rollback_is_refused_if_it_needs_a_secret_that_no_longer_exists(
    lab: ControlLab,
):
    """Otherwise the service's restored settings would refer to a missing secret. The API offers no
    way to reach this state, so the test deletes the secret directly from the store.
    """
    await lab.create_secret("db")
    await lab.create_service("web", "db")
    await lab.services.update(lab.context(), "web", build_service_draft("web"))
    from strongroom.cluster.store.steps import Remove, Write

    stored = lab.view.secret_by_name("db")
    assert stored is not None
    await lab.store.commit(Write((Remove(stored),)))
    with pytest.raises(InvalidReference, match="'db'"):
        await lab.services.rollback(lab.context(), "web")


async def test_service_removal_deletes_its_tasks_and_frees_its_name(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.create_service("web")
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes("web") == {"n1"}
    await lab.services.remove(lab.context(), "web")
    assert len(lab.view.tasks) == 0
    with pytest.raises(ServiceNotFound):
        lab.services.inspect(AUDITOR, "web")
    await lab.create_service("web")


async def test_tasks_show_desired_and_mounted_versions(lab: ControlLab) -> None:
    await lab.create_secret("db")
    node_id = await lab.join("n1")
    await lab.create_service("web", "db")
    await lab.run_rounds(lab.duty())
    (before,) = lab.services.tasks(AUDITOR, "web")
    assert before["node"] == "n1"
    assert before["desired_state"] == "running"
    assert before["references"] == [
        {
            "source": "db",
            "config": False,
            "target": "db",
            "version_desired": 1,
            "version_mounted": None,
            "since": None,
        }
    ]
    await lab.report_mounted("web", node_id, {"db": 1})
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    (after,) = lab.services.tasks(AUDITOR, "web")
    references = after["references"]
    assert isinstance(references, list)
    (reference,) = references
    assert reference["version_desired"] == 2
    assert reference["version_mounted"] == 1


async def test_service_inspect_shows_how_many_replicas_wait_for_a_node(lab: ControlLab) -> None:
    await lab.create_service("web")
    assert "its task waits" in str(lab.services.inspect(AUDITOR, "web")["waiting"])
    await lab.join("n1")
    await lab.run_rounds(lab.duty())
    assert lab.services.inspect(AUDITOR, "web")["waiting"] == ""


async def test_deployer_cannot_attach_secrets_outside_their_labels(lab: ControlLab) -> None:
    await lab.create_secret("red-db", team="red")
    await lab.create_secret("blue-db", team="blue")
    mine = {"team": "red"}
    messages = []
    for source in ("blue-db", "absent-db"):
        with pytest.raises(InvalidReference) as refused:
            await lab.services.create(
                lab.context(DEPLOYER), build_service_draft("web", source, labels=mine)
            )
        messages.append(refused.value.message.replace(source, "X"))
    assert len(set(messages)) == 1
    await lab.services.create(
        lab.context(DEPLOYER), build_service_draft("web", "red-db", labels=mine)
    )


async def test_deployer_cannot_update_or_remove_a_service_of_another_team(lab: ControlLab) -> None:
    await lab.create_secret("blue-db", team="blue")
    await lab.create_service("blue", "blue-db", labels={"team": "blue"})
    await lab.create_service("mixed", "blue-db", labels={"team": "red"})
    take = build_service_draft("blue", labels={"team": "red"})
    with pytest.raises(PermissionDenied):
        await lab.services.update(lab.context(DEPLOYER), "blue", take)
    with pytest.raises(PermissionDenied):
        await lab.services.remove(lab.context(DEPLOYER), "blue")
    with pytest.raises(PermissionDenied):
        await lab.services.update(
            lab.context(DEPLOYER), "mixed", build_service_draft("mixed", labels={"team": "red"})
        )
    assert [service["name"] for service in lab.services.list(DEPLOYER).entries] == ["mixed"]


async def test_rollout_of_a_new_service_waits_for_its_replicas(lab: ControlLab) -> None:
    await lab.create_secret("db")
    first = await lab.join("n1")
    response = await lab.services.create(
        lab.context(), build_service_draft("web", "db", replicas=2)
    )
    duty = lab.duty()
    await lab.run_rounds(duty)
    await lab.report_mounted("web", first, {"db": 1})
    await lab.run_rounds(duty)
    rollout = lab.view.rollouts.get(str(response.body["rollout"]))
    assert rollout is not None
    assert [target.state for target in rollout.record.targets] == [TargetState.DONE]
    assert rollout.record.finished_at is None
    second = await lab.join("n2")
    await lab.run_rounds(duty)
    await lab.report_mounted("web", second, {"db": 1}, error="no tmpfs")
    await lab.run_rounds(duty)
    rollout = lab.view.rollouts.get(rollout.record.id)
    assert rollout is not None
    assert {target.state for target in rollout.record.targets} == {
        TargetState.DONE,
        TargetState.FAILED,
    }
    await lab.report_mounted("web", second, {"db": 1})
    await lab.run_rounds(duty)
    rollout = lab.view.rollouts.get(rollout.record.id)
    assert rollout is not None
    assert rollout.record.finished_at is not None


@pytest.mark.threat("T-17")
def test_unknown_request_fields_are_refused_without_echoing_their_values() -> None:
    with pytest.raises(InvalidRequest, match="unknown field") as refused:
        decode_body(b'{"name": "web", "value": "canary"}', ServiceDraft)
    assert "canary" not in str(refused.value)
