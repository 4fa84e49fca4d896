"""Tests what team members may do with other teams' objects, and how rights are withdrawn.

The member Ann controls objects labelled team=blue. She may use, but not change, those labelled
env=shared.
"""

from typing import Any
from unittest import mock

import pytest

from strongroom.cluster.control.rules.secrets import references
from strongroom.cluster.features.events.operations import Event
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    InvalidReference,
    NotFound,
    PermissionDenied,
    StaleVersion,
    Unauthenticated,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.control.lab import ADMIN, DEPLOYER, ControlLab, build_service_draft
from tests.unit.control.operations.teams import BLUE, RED, SHARED, TeamLab


@pytest.fixture
async def team(lab: ControlLab) -> TeamLab:
    made = TeamLab(lab)
    await made.initialise()
    return made


@pytest.mark.threat("T-101")
async def test_permission_to_use_a_secret_allows_viewing_but_not_changing_it(team: TeamLab) -> None:
    lab, ann = team.lab, team.get_principal("ann")
    assert [row["name"] for row in lab.secrets.list(ann).entries] == ["blue-db", "shared-db"]
    assert lab.secrets.inspect(ann, "shared-db")["name"] == "shared-db"
    for refused in (
        lab.secrets.rotate(lab.context(ann), "shared-db", SecretBytes(b"mine")),
        lab.secrets.set_labels(lab.context(ann), "shared-db", LabelChange(add=BLUE)),
        lab.secrets.remove(lab.context(ann), "shared-db"),
        lab.secrets.create(lab.context(ann), "new", SHARED, SecretBytes(b"x")),
    ):
        with pytest.raises(PermissionDenied):
            await refused
    unseen, absent = [], []
    for name, messages in (("red-db", unseen), ("no-such", absent)):
        with pytest.raises(PermissionDenied) as denied:
            lab.secrets.inspect(ann, name)
        messages.append(denied.value.message)
    assert unseen == absent
    events = [Event("secret", "update", "", "", {}, (labels,)) for labels in (BLUE, SHARED, RED)]
    assert [event.visible_to(ann) for event in events] == [True, True, False]
    assert not Event("operator", "update", "", "").visible_to(ann)


async def test_member_without_a_team_sees_nothing_and_gets_advice(team: TeamLab) -> None:
    lab, bob = team.lab, team.get_principal("bob")
    assert lab.secrets.list(bob).entries == lab.services.list(bob).entries == []
    assert team.teams.list(bob)["teams"] == []
    with pytest.raises(
        PermissionDenied, match=r"no team.*`strongroom team update TEAM --member bob"
    ):
        lab.secrets.inspect(bob, "blue-db")
    with pytest.raises(PermissionDenied):
        team.teams.inspect(bob, "blues")
    assert team.teams.inspect(team.get_principal("ann"), "blues")["people"] == ["ann"]


@pytest.mark.threat("T-102")
async def test_member_can_attach_only_secrets_that_they_may_use(team: TeamLab) -> None:
    lab, ann = team.lab, team.get_principal("ann")
    await lab.services.create(
        lab.context(ann), build_service_draft("web", "shared-db", labels=BLUE)
    )
    for refused in (
        lab.services.create(lab.context(ann), build_service_draft("spy", "red-db", labels=BLUE)),
        lab.services.update(
            lab.context(ann), "web", build_service_draft("web", "red-db", labels=BLUE)
        ),
    ):
        with pytest.raises(InvalidReference, match="no secret 'red-db' you may use"):
            await refused
    text = SecretBytes(b'{{ secret "red-db" }}')
    await lab.configs.create(lab.context(ann), "conf", BLUE, text, is_template=True)
    template = build_service_draft(
        "web", references=(ReferenceDraft(source="conf", config=True),), labels=BLUE
    )
    with pytest.raises(InvalidReference, match="--secret red-db"):
        await lab.services.update(lab.context(ann), "web", template)
    # An admin gives it the secret for a while, and takes it away: a rollback would bring it back.
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", "red-db", labels=BLUE)
    )
    await lab.services.update(lab.context(), "web", build_service_draft("web", labels=BLUE))
    with pytest.raises(PermissionDenied):
        await lab.services.rollback(lab.context(ann), "web")


@pytest.mark.threat("T-102")
async def test_revoking_team_access_to_a_secret_in_use_requires_the_keep_services_flag(
    team: TeamLab,
):
    lab = team.lab
    await lab.services.create(
        lab.context(team.get_principal("ann")), build_service_draft("web", "shared-db", labels=BLUE)
    )
    advice = "no longer use: web;.*--keep-services.*service update web --secret-rm shared-db"
    for change in (
        {"grants": {"env=shared": "view"}},
        {"grants": {"team=blue": "none"}},
    ):
        with pytest.raises(Conflict, match=advice):
            await team.update_team(**change)
    with pytest.raises(Conflict, match=advice):
        await team.teams.remove(lab.context(), "blues")
    with pytest.raises(Conflict, match="service 'web'"):
        await lab.secrets.set_labels(lab.context(), "shared-db", LabelChange(remove=("env",)))
    # Removing a member needs no confirmation, because the team keeps its grants.
    await team.update_team(members={"bob": "view", "ann": "none"})
    assert not team.get_principal("ann").grants
    await team.update_team(keep=True, grants={"env=shared": "none"})
    assert team.teams.list(ADMIN)["teams"][0]["grants"] == {"team=blue": "control"}


async def test_change_of_a_team_does_not_ask_every_other_team_about_each_secret(team: TeamLab):
    lab, others, names = team.lab, 30, [f"key-{number}" for number in range(30)]
    for number in range(others):
        draft = TeamDraft(name=f"t{number}", grants={f"team=t{number}": "control"})
        await team.teams.create(lab.context(), draft)
    for name in names:
        await lab.create_secret(name, team="red", ticket=name)
    await lab.services.create(lab.context(), build_service_draft("web", *names, labels=BLUE))
    with mock.patch.object(references, "in_reach", wraps=references.in_reach) as in_reach:
        await team.update_team(grants={"env=shared": "none"})
    assert len(names) <= in_reach.call_count < 5 * (others + len(names))


@pytest.mark.threat("T-102")
async def test_removing_a_member_who_shared_a_secret_with_another_team_needs_confirmation(
    team: TeamLab,
):
    """A member of two teams can attach the first team's secret to the second team's service. If
    that member leaves the first team, the service would still receive the secret. So that this
    cannot go unnoticed, the admin must confirm it with `--keep-services`.
    """
    lab = team.lab
    reds = TeamDraft(name="reds", members={"ann": "use"}, grants={"team=red": "control"})
    await team.teams.create(lab.context(), reds)
    ann = team.get_principal("ann")
    with pytest.raises(PermissionDenied):
        await lab.secrets.rotate(lab.context(ann), "red-db", SecretBytes(b"x"))
    await lab.services.create(lab.context(ann), build_service_draft("web", "red-db", labels=BLUE))
    leaving = TeamUpdate(members={"ann": "none"})
    with pytest.raises(Conflict, match="web"):
        await team.teams.update(lab.context(), "reds", leaving)
    await team.teams.update(lab.context(), "reds", TeamUpdate(keep_services=True).over(leaving))


@pytest.mark.threat("T-103")
async def test_member_cannot_add_a_label_of_another_team_or_remove_the_label_of_their_own_team(
    team: TeamLab,
):
    """Labels decide which team has access to a secret or service. A member who could change them
    freely could plant objects in another team, or take objects away from their own.
    """
    lab, ann = team.lab, team.get_principal("ann")
    zone = {"zone": "a"}
    await lab.write(
        OperatorRecord(id="zoe", role=OperatorRole.DEPLOYER, labels=zone, created_at=0.0)
    )
    for labels in (SHARED, zone):
        with pytest.raises(PermissionDenied, match="only an operator with `control` of it"):
            await lab.secrets.set_labels(lab.context(ann), "blue-db", LabelChange(add=labels))
        with pytest.raises(PermissionDenied, match="only an operator with `control` of it"):
            await lab.services.create(
                lab.context(ann), build_service_draft("web", labels={**BLUE, **labels})
            )
    for change in (RED, {"team": "green"}):
        with pytest.raises(PermissionDenied):
            await lab.secrets.set_labels(lab.context(ann), "blue-db", LabelChange(add=change))
    with pytest.raises(PermissionDenied):
        await lab.secrets.set_labels(lab.context(ann), "blue-db", LabelChange(remove=("team",)))
    await lab.secrets.set_labels(lab.context(ann), "blue-db", LabelChange(add={"tier": "web"}))


async def test_deployer_who_joins_a_team_has_both_personal_and_team_permissions(team: TeamLab):
    lab = team.lab
    await lab.write(
        OperatorRecord(
            id="dan", role=OperatorRole.DEPLOYER, labels=RED, created_at=0.0, serials=("1",)
        )
    )
    await team.update_team(members={"dan": "view"})
    dan = team.get_principal("dan")
    names = [row["name"] for row in lab.secrets.list(dan).entries]
    assert names == ["blue-db", "red-db", "shared-db"]
    await lab.secrets.rotate(lab.context(dan), "red-db", SecretBytes(b"2"))
    with pytest.raises(PermissionDenied):
        await lab.secrets.rotate(lab.context(dan), "blue-db", SecretBytes(b"2"))


@pytest.mark.threat("T-101")
async def test_demoting_or_removing_a_team_member_ends_their_rights_immediately(
    team: TeamLab,
):
    """A demoted member must not complete a write, even if the request was authenticated before the
    demotion. Removing an operator must also end their team memberships, or a new operator with the
    same name would inherit them.
    """
    lab, ann = team.lab, team.get_principal("ann")
    await team.update_team(members={"ann": "view"})
    with pytest.raises(Unauthenticated):
        await lab.secrets.rotate(lab.context(ann), "blue-db", SecretBytes(b"x"))
    await team.update_team(members={"ann": "control"})
    await lab.operators.remove(lab.context(), "ann")
    await lab.operators.add(lab.context(), OperatorDraft(name="ann", role="member"))
    assert team.teams.inspect(ADMIN, "blues")["people"] == []


@pytest.mark.threat("T-101")
async def test_former_team_member_cannot_create_a_secret_through_a_lagging_manager(team: TeamLab):
    """A manager's cached copy of a team may still list a member who has left. Each write
    transaction therefore checks that the team's record in the store is unchanged, and fails if the
    cached copy was stale.
    """
    context, shown = team.lab.context(team.get_principal("ann")), team.lab.view.teams.get("blues")
    assert shown is not None
    await team.update_team(members={"ann": "none"})
    team.lab.view.put(shown)
    with pytest.raises(StaleVersion):
        await team.lab.secrets.create(context, "late", BLUE, SecretBytes(b"x"))


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"members": {"nobody": "view"}}, NotFound),
        ({"members": {"aud": "view"}}, Conflict),
        ({"members": {"a b": "view"}}, ClusterError),
        ({"groups": {"a\nb": "view"}}, ClusterError),
        ({"grants": {"team": "view"}}, ClusterError),
        ({"grants": {"a b=x": "view"}}, ClusterError),
        ({"grants": {f"k{n}=v": "view" for n in range(33)}}, ClusterError),
    ],
)
async def test_invalid_team_members_groups_and_grants_are_refused(
    team: TeamLab, change: dict[str, Any], error: type[ClusterError]
) -> None:
    with pytest.raises(error):
        await team.update_team(**change)
    with pytest.raises(PermissionDenied):
        await team.teams.update(team.lab.context(DEPLOYER), "blues", TeamUpdate())
    with pytest.raises(Conflict, match="case is ignored"):
        await team.teams.create(team.lab.context(), TeamDraft(name="Blues"))
