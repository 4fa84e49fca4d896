"""Tests that the report of `secret access` matches each operator's real permissions."""

import pytest

from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.rules.rights.waiting_rights import suspend_rights
from strongroom.cluster.features.secret_access.operations import AccessReport
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.protocol.errors import InvalidReference, PermissionDenied
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import SIGN_ON_ID, SignOnRecord
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from strongroom.cluster.store.steps import Write
from tests.unit.control.fixtures import lab, stores
from tests.unit.control.lab import ADMIN, ControlLab, build_service_draft

__all__ = ["lab", "stores"]  # fixtures

CONTROL, USE, VIEW = "control", "use", "view"
PEOPLE = {
    "owner": {},
    "capped": {},
    "user": {},
    "viewer": {},
    "stranger": {},
    "grouped": {"groups": ("devs",)},
    "ci": {"role": OperatorRole.DEPLOYER, "labels": {"env": "prod"}},
    "other-ci": {"role": OperatorRole.DEPLOYER, "labels": {"env": "prod", "app": "x"}},
}


@pytest.fixture
async def teams(lab: ControlLab) -> Teams:
    for name, fields in PEOPLE.items():
        fields = {"role": OperatorRole.MEMBER, **fields}  # noqa: PLW2901
        await lab.write(OperatorRecord(id=name, created_at=0.0, serials=("1",), **fields))
    await lab.write(OperatorRecord(id="left", role=OperatorRole.ADMIN, created_at=0, removed_at=1))
    claims = {"name_claim": "email", "groups_claim": "groups", "admin_group": "ops"}
    await lab.write(SignOnRecord(id=SIGN_ON_ID, issuer="i", client_id="c", ttl_s=1, **claims))
    teams = Teams(lab.requests)
    for name, change in {
        "blue": TeamUpdate(
            members={"owner": CONTROL, "capped": VIEW}, grants={"team=blue": CONTROL}
        ),
        "red": TeamUpdate(
            members={"user": CONTROL},
            groups={"devs": CONTROL},
            grants={"team=red": CONTROL, "env=prod": USE},
        ),
        "rest": TeamUpdate(
            members=dict.fromkeys(("capped", "viewer", "stranger"), CONTROL),
            grants={"team=red": CONTROL},
        ),
        "watch": TeamUpdate(members={"viewer": CONTROL}, grants={"env=prod": VIEW}),
    }.items():
        await teams.create(lab.context(), TeamDraft(name=name).over(change))
    await lab.create_secret("db", team="blue", env="prod")
    return teams


def list_access(lab, *fields, caller=ADMIN):
    found = AccessReport(lab.requests).read(caller, "db")["access"]
    return [tuple(way[field] for field in ("name", *fields)) for way in found]


@pytest.mark.usefixtures("teams")
async def test_access_report_matches_each_operators_real_permissions(lab: ControlLab) -> None:
    listed = dict(list_access(lab, "can"))
    for name, fields in PEOPLE.items():
        caller, can = lab.principal(Kind.OPERATOR, name, "1"), None
        labels = fields.get("labels") or {"team": "blue" if name == "owner" else "red"}
        try:
            draft = build_service_draft(name, "db", labels=labels, uid=None)
            await lab.services.create(lab.context(caller), draft)
            can = "get"
            await lab.secrets.rotate(lab.context(caller), "db", SecretBytes(b"new"))
            can = "change"
        except InvalidReference, PermissionDenied:
            pass
        assert listed.get(name) == can, name


@pytest.mark.usefixtures("teams")
async def test_access_report_says_why_each_operator_or_group_has_access(
    lab: ControlLab,
) -> None:
    assert list_access(lab, "kind", "by", "team", "group", "labels", "waits_for") == [
        ("ada", "operator", "role", "", "", {}, "enrolment"),
        ("ci", "operator", "scope", "", "", {"env": "prod"}, ""),
        ("grouped", "operator", "team", "red", "devs", {"env": "prod"}, ""),
        ("owner", "operator", "team", "blue", "", {"team": "blue"}, ""),
        ("user", "operator", "team", "red", "", {"env": "prod"}, ""),
        ("devs", "group", "team", "red", "devs", {"env": "prod"}, ""),
        ("ops", "group", "role", "", "", {}, ""),
    ]


async def test_access_report_includes_indirect_access_through_a_service_using_the_secret(
    lab: ControlLab, teams
) -> None:
    await lab.create_service("shop", "db", labels={"team": "red"})
    withdrawal = TeamUpdate(grants={"env=prod": "none"}, keep_services=True)
    await teams.update(lab.context(), "red", withdrawal)
    assert ("user", "get", "service", "shop") in list_access(lab, "can", "by", "service")
    assert [
        service["name"] for service in AccessReport(lab.requests).read(ADMIN, "db")["services"]
    ] == ["shop"]
    report = AccessReport(lab.requests).read(lab.principal(Kind.OPERATOR, "owner", "1"), "db")
    assert report["other_services"] == 1
    assert "shop" not in str(report)


@pytest.mark.usefixtures("teams")
async def test_access_report_shows_whose_access_needs_approval_after_a_backup_is_restored(
    lab: ControlLab,
):
    await lab.store.commit(Write(tuple(suspend_rights(lab.view, 1.0, None))))
    waiting = [name for name, what in list_access(lab, "waits_for") if what == "admission"]
    assert waiting == ["grouped", "owner", "user", "devs", "ops"]
