"""Tests the removal of a secret or config that only a service's previous spec uses."""

import pytest

from strongroom.cluster.control.rules.secrets import references
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied, SecretInUse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft
from tests.unit.control.rollout_lab import CANARY
from tests.unit.control.rules.owners import search_audit

RED = {"team": "red"}


async def attach_and_detach(lab, service, labels=RED, *, config=False):
    await lab.create_service(
        service, references=[ReferenceDraft(source="db", config=config)], labels=labels
    )
    await lab.services.update(lab.context(), service, build_service_draft(service, labels=labels))


@pytest.mark.parametrize("kind", ["secret", "config"])
async def test_drop_rollback_flag_allows_removing_a_secret_or_config_kept_only_for_rollback(
    lab, kind
):
    await lab.create_secret("db", **RED)
    await lab.configs.create(lab.context(), "db", RED, SecretBytes(b"text"))
    await attach_and_detach(lab, "web", config=kind == "config")
    contents = getattr(lab, f"{kind}s")
    shown, before = contents.inspect(DEPLOYER, "db"), lab.services.inspect(ADMIN, "web")
    assert shown["used_by"] == shown["rollback_only"] == ["web"]
    with pytest.raises(Conflict, match=f"`strongroom {kind} rm db --drop-rollback`"):
        await contents.remove(lab.context(DEPLOYER), "db")

    await contents.remove(lab.context(DEPLOYER), "db", drop_rollback=True)
    assert contents.list(ADMIN).entries == []
    assert lab.services.inspect(ADMIN, "web") == before | {"previous_spec": None}
    assert await search_audit(lab, "service/web", kind) == [
        (DEPLOYER.name, f"{kind}.remove", f"{kind}/db", "rollback dropped: service/web")
    ]


async def test_drop_rollback_flag_is_refused_while_another_service_uses_the_secret(lab):
    await lab.create_secret("db")
    await attach_and_detach(lab, "web")
    await lab.create_service("api", "db")
    assert lab.secrets.inspect(ADMIN, "db")["rollback_only"] == ["web"]
    with pytest.raises(SecretInUse, match="in use by service 'api';"):
        await lab.secrets.remove(lab.context(), "db", drop_rollback=True)
    await lab.services.rollback(lab.context(), "web")
    assert "rollback_only" not in lab.secrets.inspect(ADMIN, "db")


async def test_drop_rollback_flag_is_refused_during_an_unfinished_service_update(fleet):
    lab = fleet.lab
    await fleet.set_up()
    await lab.services.update(
        lab.context(), "app", build_service_draft("app", is_global=True, update=CANARY)
    )
    await fleet.run_placement()
    assert "rollback_only" not in lab.secrets.inspect(ADMIN, "db")
    with pytest.raises(SecretInUse, match="unfinished update of service 'app'"):
        await lab.secrets.remove(lab.context(), "db", drop_rollback=True)


async def test_drop_rollback_flag_is_refused_if_it_affects_too_many_services(lab):
    await lab.create_secret("db")
    for number in range(references.MAX_DROPPED_ROLLBACKS + 1):
        await attach_and_detach(lab, f"web-{number}")
    with pytest.raises(Conflict, match="first update or remove 1 of"):
        await lab.secrets.remove(lab.context(), "db", drop_rollback=True)
    await lab.services.remove(lab.context(), "web-0")
    await lab.secrets.remove(lab.context(), "db", drop_rollback=True)


@pytest.mark.threat("T-188")
async def test_deployer_cannot_remove_a_secret_that_another_team_needs_for_a_service_rollback(lab):
    await lab.create_secret("db", **RED)
    await attach_and_detach(lab, "blues", {"team": "blue"})
    shown = lab.secrets.inspect(DEPLOYER, "db")
    assert shown["used_by_others"] == 1
    assert shown["rollback_only_others"] == 1
    with pytest.raises(SecretInUse) as in_use:
        await lab.secrets.remove(lab.context(DEPLOYER), "db")
    with pytest.raises(PermissionDenied) as denied:
        await lab.secrets.remove(lab.context(DEPLOYER), "db", drop_rollback=True)
    assert "blues" not in f"{shown} {in_use.value.message} {denied.value.message}"
    await lab.services.rollback(lab.context(), "blues")


@pytest.mark.control("T-188", without="cluster/control/rules/secrets/references.py::drop_rollbacks")
async def test_permission_check_is_what_stops_a_deployer_deleting_rollback_data_of_other_teams(
    lab, monkeypatch
):
    await lab.create_secret("db", **RED)
    await attach_and_detach(lab, "blues", {"team": "blue"})
    with pytest.raises(PermissionDenied):
        await lab.secrets.remove(lab.context(DEPLOYER), "db", drop_rollback=True)
    monkeypatch.setattr(references, "in_reach", lambda *_: True)
    await lab.secrets.remove(lab.context(DEPLOYER), "db", drop_rollback=True)
    assert lab.services.inspect(ADMIN, "blues")["previous_spec"] is None
