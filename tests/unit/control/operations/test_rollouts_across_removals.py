"""Rollouts reveal nothing about another team's objects, even after a name is reused."""

import pytest

from strongroom.cluster.control.operations.rollouts import RolloutActions, RolloutStatus
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.steps import Remove, Write
from tests.unit.control.lab import AUDITOR, DEPLOYER, ControlLab
from tests.unit.control.rollout_lab import Fleet

RED = {"team": "red"}
BLUE = {"team": "blue"}


@pytest.mark.threat("T-66")
async def test_team_cannot_see_rollouts_of_another_team_by_reusing_a_service_name(lab: ControlLab):
    await lab.create_service("pay", labels=BLUE)
    (theirs,) = lab.view.rollouts
    await lab.services.remove(lab.context(), "pay")
    await lab.create_service("pay", labels=RED)
    status = RolloutStatus(lab.requests)
    assert len(status.list(AUDITOR)["rollouts"]) == 2
    (own,) = status.list(DEPLOYER)["rollouts"]
    assert own["id"] != theirs
    with pytest.raises(PermissionDenied):
        status.inspect(DEPLOYER, theirs)
    with pytest.raises(PermissionDenied):
        await RolloutActions(lab.requests).pause(lab.context(DEPLOYER), theirs)


@pytest.mark.threat("T-66")
async def test_team_cannot_see_rollouts_of_another_team_by_reusing_a_secret_name(lab: ControlLab):
    await lab.create_secret("db", **BLUE)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    (theirs,) = lab.view.rollouts
    await lab.secrets.remove(lab.context(), "db")
    await lab.create_secret("db", **RED)
    status = RolloutStatus(lab.requests)
    assert [rollout["id"] for rollout in status.list(AUDITOR)["rollouts"]] == [theirs]
    assert status.list(DEPLOYER)["rollouts"] == []
    with pytest.raises(PermissionDenied):
        status.inspect(DEPLOYER, theirs)


@pytest.mark.threat("T-66")
async def test_secret_rollout_hides_the_service_names_and_errors_of_other_teams(fleet: Fleet):
    """An admin can attach one team's secret to another team's service. The secret's owners may then
    watch a rollout that includes that service, but must not learn its name or error messages from
    it.
    """
    await fleet.set_up(labels=BLUE)
    await fleet.lab.secrets.set_labels(fleet.lab.context(), "db", LabelChange(add=RED))
    rollout = await fleet.rotate()
    await fleet.lab.report_mounted("app", fleet.find_canary(), {"db": 1}, error="no space")
    await fleet.run_placement()
    for principal, name in ((AUDITOR, "app"), (DEPLOYER, "")):
        shown = fleet.status.inspect(principal, rollout)
        targets = shown["targets"]
        assert isinstance(targets, list)
        assert {target["service"] for target in targets} == {name}
        assert ("no space" in str(shown)) is bool(name)
        assert ("app" in str(shown)) is bool(name)
        (listed,) = [
            row for row in fleet.status.list(principal)["rollouts"] if row["id"] == rollout
        ]
        assert listed["reason"] == shown["reason"]
    await fleet.lab.store.commit(Write(tuple(map(Remove, fleet.lab.view.nodes.values()))))
    assert "app" not in str(fleet.status.inspect(DEPLOYER, rollout))
    assert "no space" not in str(fleet.status.inspect(DEPLOYER, rollout))
    await fleet.lab.services.remove(fleet.lab.context(), "app")
    assert "app" not in str(fleet.status.inspect(DEPLOYER, rollout))
    assert "app on " in str(fleet.status.inspect(AUDITOR, rollout))
