"""Tests who sees the services that use a secret, and label changes that affect those services.

`DEPLOYER` (dan) belongs to team red.
"""

import json

import msgspec
import pytest

from strongroom.cluster.control.operations.secrets import SECRETS
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.pages import WHOLE
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, UpdateDraft
from strongroom.cluster.protocol.api.teams import TeamDraft
from strongroom.cluster.protocol.errors import ConfigInUse, Conflict, PermissionDenied, SecretInUse
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from strongroom.cluster.store.records.secrets import RotationRecord
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab, build_service_draft

RED, BLUE = {"team": "red"}, {"team": "blue"}


async def create_red_secret_and_service(lab: ControlLab) -> None:
    await lab.create_secret("db", team="red")
    await lab.create_service("web", "db", labels=RED)


async def test_list_of_primary_versions_differs_from_the_full_list_only_in_versions(
    lab: ControlLab,
):
    await lab.create_secret("db")
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    for form in ("primary", "whole", "primary"):  # both are cached
        (expected,) = lab.secrets.list(AUDITOR).entries
        assert [version["number"] for version in expected["versions"]] == [1, 2]
        if form == "primary":
            del expected["versions"][0]
        (text,) = lab.secrets.list_json(AUDITOR, WHOLE, form=form).entries
        assert json.loads(bytes(text)) == expected


async def test_brief_row_has_the_primary_version_and_no_empty_field(lab: ControlLab):
    await create_red_secret_and_service(lab)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"22"))
    (whole,) = lab.secrets.list(AUDITOR).entries
    (text,) = lab.secrets.list_json(AUDITOR, WHOLE, form="row").entries
    assert json.loads(bytes(text)) == {
        "name": "db",
        "version": 2,
        "size": 2,
        "labels": RED,
        "used_by": ["web"],
        "updated_at": whole["updated_at"],
    }


async def test_cached_brief_row_names_only_the_services_that_its_reader_may_see(lab: ControlLab):
    await create_red_secret_and_service(lab)
    await lab.create_service("backup", "db")

    def read_usage(reader):
        (text,) = lab.secrets.list_json(reader, WHOLE, form="row").entries
        row = json.loads(bytes(text))
        return row["used_by"], row.get("used_by_others")

    assert read_usage(AUDITOR) == (["backup", "web"], None)
    assert read_usage(DEPLOYER) == (["web"], 1)


async def test_cached_secret_list_reflects_every_change_and_the_rights_of_each_reader(
    lab: ControlLab,
):
    """To list secrets quickly, a manager caches each secret's JSON, and all operators share that
    cache. It must never serve an outdated entry, or show one operator details that only another may
    see.
    """

    def listed() -> bytes:
        for reader in (AUDITOR, DEPLOYER, AUDITOR):
            texts = lab.secrets.list_json(reader, WHOLE).entries
            assert [json.loads(bytes(text)) for text in texts] == lab.secrets.list(reader).entries
        return msgspec.json.encode(lab.secrets.list(AUDITOR).entries)

    await lab.create_secret("db", team="red")
    seen = [listed()]
    await lab.create_service("backup", "db")
    seen.append(listed())
    await lab.create_service("web", "db", labels=RED)
    seen.append(listed())
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    seen.append(listed())
    secret_id = SECRETS.get(lab.view, "db").record.id
    await lab.write(
        RotationRecord(
            id="r",
            secret_id=SecretId(secret_id),
            name="db",
            generator="password",
            previous=VersionNumber(2),
            started_at=1.0,
            started_by="ops",
        )
    )
    seen.append(listed())
    await lab.services.remove(lab.context(), "backup")
    await lab.create_secret("other", team="red")
    seen.append(listed())
    assert len(set(seen)) == len(seen), "each change is one that a list shows"


def get_labels(lab: ControlLab) -> dict[str, str]:
    return SECRETS.get(lab.view, "db").record.labels


@pytest.mark.threat("T-69")
async def test_moving_a_used_secret_to_another_team_needs_keep_services_flag(lab: ControlLab):
    """After a secret moves to another team, the former team's services that use it would keep
    receiving its new versions. So that this cannot happen unnoticed, the operator must confirm it
    with `--keep-services`.
    """
    await create_red_secret_and_service(lab)
    advice = r"service 'web',.*--keep-services.*service update web --secret-rm db"
    with pytest.raises(Conflict, match=advice):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))
    assert get_labels(lab) == RED
    await lab.operators.remove(lab.context(), "dan")
    with pytest.raises(Conflict, match=advice):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))


async def test_keep_services_flag_allows_moving_a_used_secret_to_another_team(lab: ControlLab):
    await create_red_secret_and_service(lab)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE, keep_services=True))
    assert get_labels(lab) == BLUE


@pytest.mark.threat("T-69")
async def test_rollback_cannot_reattach_a_secret_that_moved_to_another_team(lab: ControlLab):
    await create_red_secret_and_service(lab)
    await lab.services.update(lab.context(), "web", build_service_draft("web", labels=RED))
    await lab.run_rounds(lab.duty())
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))
    with pytest.raises(PermissionDenied):
        await lab.services.rollback(lab.context(DEPLOYER), "web")


async def test_secret_cannot_move_to_another_team_while_a_service_update_is_detaching_it(
    lab: ControlLab,
):
    """An update that removes a secret from a service can still fail and be rolled back. If the
    secret had moved to another team meanwhile, the rollback would return it to the former team's
    service.
    """
    await create_red_secret_and_service(lab)
    await lab.join("n1")
    await lab.run_rounds(lab.duty())
    update = UpdateDraft(parallelism=1, monitor_s=5.0)
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", labels=RED, update=update)
    )
    with pytest.raises(Conflict, match="service 'web'"):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))


async def test_labels_that_grant_no_rights_change_without_confirmation(lab: ControlLab) -> None:
    await create_red_secret_and_service(lab)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"env": "live"}))
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"env": "test"}))
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(remove=("env",)))
    assert get_labels(lab) == RED


async def test_secret_used_only_by_a_service_without_a_team_can_move_to_another_team(
    lab: ControlLab,
):
    await lab.create_secret("db", team="red")
    await lab.create_service("backup", "db")
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))
    assert get_labels(lab) == BLUE


async def test_moving_a_used_config_to_another_team_needs_keep_services_flag(lab: ControlLab):
    await lab.configs.create(lab.context(), "conf", RED, SecretBytes(b"x"))
    reference = ReferenceDraft(source="conf", config=True)
    await lab.create_service("web", references=(reference,), labels=RED)
    with pytest.raises(Conflict, match="service update web --config-rm conf"):
        await lab.configs.set_labels(lab.context(), "conf", LabelChange(add=BLUE))
    await lab.configs.set_labels(lab.context(), "conf", LabelChange(add=BLUE, keep_services=True))


# --- names --------------------------------------------------------------------------------------


@pytest.fixture
async def shared(lab: ControlLab) -> ControlLab:
    """A test cluster in which team red owns one secret and one config. Three services use both: one
    belongs to team red, and two belong to team blue.
    """
    await lab.create_secret("db", team="red")
    await lab.configs.create(lab.context(), "conf", RED, SecretBytes(b"x"))
    conf, pinned = (
        ReferenceDraft(source="conf", config=True),
        ReferenceDraft(source="db", version=1),
    )
    for name, owner in (("reds", RED), ("blues-1", BLUE), ("blues-2", BLUE)):
        await lab.create_service(name, references=(conf, pinned), labels=owner)
    return lab


@pytest.mark.threat("T-70")
async def test_deployer_sees_only_a_count_of_the_other_teams_services_that_use_a_secret(
    shared: ControlLab,
):
    context = shared.context(DEPLOYER)
    for shown in (
        shared.secrets.inspect(DEPLOYER, "db"),
        *shared.secrets.list(DEPLOYER).entries,
        shared.configs.inspect(DEPLOYER, "conf"),
        *shared.configs.list(DEPLOYER).entries,
    ):
        assert shown["used_by"] == ["reds"]
        assert shown["used_by_others"] == 2
    (version,) = shared.versions.list(DEPLOYER, "db")["versions"]  # type: ignore[misc,union-attr]  # JSON
    assert version["pinned_by"] == ["reds"]
    assert version["pinned_by_others"] == 2
    with pytest.raises(SecretInUse, match="in use by service 'reds' and 2 more;"):
        await shared.secrets.remove(context, "db")
    with pytest.raises(ConfigInUse, match="in use by service 'reds' and 2 more;"):
        await shared.configs.remove(context, "conf")


@pytest.mark.threat("T-70")
async def test_error_for_a_refused_label_change_does_not_name_services_of_other_teams(
    lab: ControlLab,
):
    """Removing a secret's label is refused if another team's service depends on that label for
    access. The caller has no right to see that service, so the error gives only the number of
    affected services.
    """
    zone = {"zone": "a"}
    teams = Teams(lab.requests)
    await lab.write(
        OperatorRecord(id="ann", role=OperatorRole.MEMBER, created_at=0.0, serials=("1",))
    )
    for name, members, grants in (
        ("red", {"ann": "control"}, {"team=red": "control", "zone=a": "control"}),
        ("blue", {}, {"team=blue": "control", "zone=a": "use"}),
    ):
        await teams.create(lab.context(), TeamDraft(name=name, members=members, grants=grants))
    await lab.create_secret("db", **RED, **zone)
    await lab.create_service("hidden", "db", labels={"team": "blue"})
    ann = lab.context(lab.principal(Kind.OPERATOR, "ann", "1"))
    with pytest.raises(Conflict, match="used by 1 service outside your labels") as refused:
        await lab.secrets.set_labels(ann, "db", LabelChange(remove=("zone",)))
    assert "hidden" not in refused.value.message


@pytest.mark.parametrize("principal", [ADMIN, AUDITOR])
async def test_admin_and_auditor_see_all_services_that_use_a_secret(
    shared: ControlLab, principal: Principal
) -> None:
    shown = shared.secrets.inspect(principal, "db")
    assert shown["used_by"] == ["blues-1", "blues-2", "reds"]
    assert shown["used_by_others"] == 0
