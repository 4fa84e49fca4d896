"""A project's quotas apply to every operator, operation and manager."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.projects import ProjectDraft, ProjectLimits
from strongroom.cluster.protocol.errors import AlreadyExists, InvalidRequest, QuotaReached
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import (
    ADMIN,
    AUDITOR,
    DEPLOYER,
    ControlLab,
    build_operator,
    build_service_draft,
)

RED = {"team": "red"}


async def create_project(lab: ControlLab, **limits: int) -> Projects:
    projects = Projects(lab.requests)
    fields = {f"max_{what}": limit for what, limit in limits.items()}
    await projects.create(lab.context(), ProjectDraft(name="reds", label=RED, **fields))
    return projects


def get_usage(projects: Projects, reader: Principal = ADMIN) -> Sequence[object]:
    (shown,) = projects.list(reader)["projects"]
    return [shown[what] for what in ("secrets", "bytes", "services")]


async def test_project_quota_limits_secrets_bytes_and_services(lab: ControlLab):
    await lab.create_secret("before", b"12345", **RED)
    projects = await create_project(lab, secrets=3, bytes=20, services=1)
    assert get_usage(projects, DEPLOYER) == [1, 5, 0]
    await lab.configs.create(lab.context(), "conf", RED, SecretBytes(b"123"))
    await lab.create_secret("other", b"1234567")
    await lab.secrets.set_labels(lab.context(), "other", LabelChange(add=RED))
    assert get_usage(projects) == [3, 15, 0]
    advice = r"project 'reds' \(team=red\) has 3 of 3 secrets and configs; .*--max-secrets N`"
    with pytest.raises(QuotaReached, match=advice):
        await lab.secrets.create(lab.context(DEPLOYER), "more", RED, SecretBytes(b"x"))
    with pytest.raises(QuotaReached, match="has 15 of 20 bytes of values, and this adds 6"):
        await lab.secrets.rotate(lab.context(DEPLOYER), "before", SecretBytes(b"123456"))
    await lab.create_service("web", labels=RED)
    await lab.create_service("api", uid=22_000)
    for refused in (
        lab.services.create(
            lab.context(DEPLOYER), build_service_draft("more", labels=RED, uid=None)
        ),
        lab.services.update(
            lab.context(), "api", build_service_draft("api", labels=RED, uid=22_000)
        ),
    ):
        with pytest.raises(QuotaReached, match="has 1 of 1 services"):
            await refused
    # Changes that do not raise the usage are still allowed.
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", labels=RED, replicas=3)
    )
    await lab.secrets.remove(lab.context(DEPLOYER), "before")
    await lab.create_secret("more", b"x", **RED)
    assert get_usage(projects) == [3, 11, 1]


async def test_quota_below_current_usage_keeps_objects_but_refuses_new_ones(lab: ControlLab):
    projects = await create_project(lab)
    for name in ("a", "b", "c"):
        await lab.create_secret(name, **RED)
    await projects.update(lab.context(), "reds", ProjectLimits(max_secrets=1))
    await lab.secrets.remove(lab.context(), "a")
    with pytest.raises(QuotaReached):
        await lab.create_secret("d", **RED)
    await projects.update(lab.context(), "reds", ProjectLimits(max_secrets=None))
    await lab.create_secret("d", **RED)
    await projects.remove(lab.context(), "reds")
    assert projects.list(AUDITOR)["projects"] == []


@pytest.mark.threat("T-104")
async def test_secrets_created_concurrently_on_two_managers_do_not_exceed_a_quota(
    lab: ControlLab, second: ControlLab
) -> None:
    projects = await create_project(lab, secrets=5)
    await second.store.barrier()

    async def create(number: int) -> bool:
        manager = (lab, second)[number % 2]
        try:
            await manager.create_secret(f"s{number}", **RED)
        except QuotaReached:
            return False
        return True

    created = await asyncio.gather(*map(create, range(12)))
    await lab.store.barrier()
    assert sum(created) == 5
    assert get_usage(projects)[0] == 5


@pytest.mark.parametrize(
    ("name", "label", "limits", "error"),
    [
        ("other", RED, {}, AlreadyExists),
        ("Reds", {"team": "blue"}, {}, AlreadyExists),
        ("two", {"a": "b", "c": "d"}, {}, InvalidRequest),
        ("less", {"a": "b"}, {"max_secrets": -1}, InvalidRequest),
    ],
)
async def test_duplicate_or_invalid_project_is_refused(
    lab: ControlLab,
    name: str,
    label: dict[str, str],
    limits: dict[str, Any],
    error: type[Exception],
) -> None:
    projects = await create_project(lab)
    with pytest.raises(error):
        await projects.create(lab.context(), ProjectDraft(name=name, label=label, **limits))


@pytest.mark.threat("T-104")
async def test_deployer_sees_only_the_project_quotas_that_apply_to_their_labels(lab: ControlLab):
    projects = await create_project(lab, secrets=1)
    await projects.create(
        lab.context(), ProjectDraft(name="shared-cost", label={"cost": "blue"}, max_bytes=1)
    )
    await lab.create_secret("db", b"x", **RED, cost="blue")
    narrow = build_operator("nat", Role.DEPLOYER, team="red", env="prod")
    for principal in (DEPLOYER, narrow):
        assert [shown["name"] for shown in projects.list(principal)["projects"]] == ["reds"]
    with pytest.raises(QuotaReached, match="cost=blue has a project") as refused:
        await lab.secrets.rotate(lab.context(DEPLOYER), "db", SecretBytes(b"longer"))
    assert "shared-cost" not in refused.value.message
