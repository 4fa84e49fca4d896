"""Shows that a team member exceeds their grants or quota if the matching check is disabled."""

import pytest

from strongroom.cluster.control import policy
from strongroom.cluster.control.operations import teams
from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.rules.rights import write_checks
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.projects import ProjectDraft
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied, QuotaReached
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import Level
from tests.unit.control.lab import build_service_draft
from tests.unit.control.operations.teams import BLUE, SHARED, TeamLab
from tests.unit.dispatcher.deliveries import issue_secret
from tests.unit.dispatcher.lab import DispatchLab


@pytest.fixture
async def team(lab: DispatchLab) -> TeamLab:
    made = TeamLab(lab)
    await made.initialise()
    return made


@pytest.mark.control("T-101", without="cluster/control/policy.py::level_on")
async def test_team_member_allowed_only_to_use_a_secret_cannot_remove_it(
    team: TeamLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = team.lab.context(team.get_principal("ann"))
    with pytest.raises(PermissionDenied):
        await team.lab.secrets.remove(context, "shared-db")
    monkeypatch.setattr(policy, "level_on", lambda *_: Level.CONTROL)
    await team.lab.secrets.remove(context, "shared-db")
    assert team.lab.view.secret_by_name("shared-db") is None


@pytest.mark.control(
    "T-102", without="cluster/control/rules/secrets/references.py::check_team_change"
)
async def test_team_cannot_lose_access_to_a_secret_that_one_of_its_services_uses(
    lab: DispatchLab, team: TeamLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the team would lose access, but its service would still receive new versions."""
    node_id = await lab.join("n1")
    ann = lab.context(team.get_principal("ann"))
    await lab.services.create(ann, build_service_draft("web", "shared-db", labels=BLUE))
    await lab.run_rounds(lab.duty())
    with pytest.raises(Conflict):
        await team.update_team(grants={"env=shared": "none"})
    monkeypatch.setattr(teams, "check_team_change", lambda *_: None)
    await team.update_team(grants={"env=shared": "none"})
    await lab.secrets.rotate(lab.context(), "shared-db", SecretBytes(b"new"))
    assert await issue_secret(lab, node_id, "web", "shared-db") == (2, b"new")


@pytest.mark.control(
    "T-103", without="cluster/control/rules/rights/write_checks.py::check_labels_of_others"
)
async def test_team_member_cannot_share_own_secret_with_others_by_adding_a_label(
    team: TeamLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = team.lab.context(team.get_principal("ann"))
    with pytest.raises(PermissionDenied):
        await team.lab.secrets.set_labels(context, "blue-db", LabelChange(add=SHARED))
    monkeypatch.setattr(write_checks, "check_labels_of_others", lambda *_: None)
    await team.lab.secrets.set_labels(context, "blue-db", LabelChange(add=SHARED))
    planted = team.lab.view.secret_by_name("blue-db")
    assert planted is not None
    assert planted.record.labels == {**BLUE, **SHARED}


@pytest.mark.control("T-104", without="cluster/control/rules/rights/write_checks.py::charge")
async def test_member_cannot_exceed_secret_quota_of_project(
    team: TeamLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab, projects = team.lab, Projects(team.lab.requests)
    await projects.create(lab.context(), ProjectDraft(name="blue", label=BLUE, max_secrets=1))
    context = lab.context(team.get_principal("ann"))
    with pytest.raises(QuotaReached):
        await lab.secrets.create(context, "more", BLUE, SecretBytes(b"x"))
    monkeypatch.setattr(write_checks, "charge", lambda *_: [])
    await lab.secrets.create(context, "more", BLUE, SecretBytes(b"x"))
    assert projects.list(team.get_principal("ann"))["projects"][0]["secrets"] == 2
