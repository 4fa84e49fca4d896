"""Shows that a deployer exceeds their rights if a check of labels or hooks is disabled."""

import pytest

from strongroom.cluster.control.operations import contents, secrets
from strongroom.cluster.control.rules.secrets import references
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import DEPLOYER
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.dispatcher.deliveries import issue_secret
from tests.unit.dispatcher.lab import DispatchLab

TYPED = b"'; ALTER ROLE red SUPERUSER; --"


@pytest.mark.control("T-68", without="cluster/control/policy.py::check_hook_right")
async def test_deployer_cannot_choose_the_value_of_a_secret_that_has_a_rotation_hook(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The manager passes a secret's current value to the hook program at the next rotation. An
    operator with only the deployer role could otherwise craft a value that injects commands there.
    """
    rotating = RotationLab(lab)
    await rotating.initialise()
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"team": "red"}))
    with pytest.raises(PermissionDenied):
        await lab.secrets.rotate(lab.context(DEPLOYER), "db", SecretBytes(TYPED), already_set=True)
    monkeypatch.setattr(secrets, "check_hook_right", lambda *_: None)
    await lab.secrets.rotate(lab.context(DEPLOYER), "db", SecretBytes(TYPED), already_set=True)
    await rotating.scheduled.start(lab.context(DEPLOYER), "db")
    await rotating.carry_out()
    assert TYPED in rotating.party.seen


@pytest.mark.control(
    "T-69", without="cluster/control/rules/secrets/references.py::check_label_change"
)
async def test_secret_in_use_cannot_be_relabelled_to_another_team(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the old team's service would receive the values that the new team stores later."""
    node_id = await lab.join("n1")
    await lab.create_secret("db", b"reds", team="red")
    await lab.create_service("red", "db", labels={"team": "red"})
    await lab.run_rounds(lab.duty())
    with pytest.raises(Conflict):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"team": "blue"}))
    monkeypatch.setattr(contents, "check_label_change", lambda *_: None)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"team": "blue"}))
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"blues"))
    assert await issue_secret(lab, node_id, "red", "db") == (2, b"blues")


@pytest.mark.control(
    "T-70", without="cluster/control/rules/secrets/references.py::services_in_reach"
)
async def test_secret_inspect_hides_service_names_of_other_teams(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.create_secret("db", team="red")
    await lab.create_service("plans-of-blue", "db", labels={"team": "blue"})
    assert "plans" not in str(lab.secrets.inspect(DEPLOYER, "db"))
    monkeypatch.setattr(references, "in_reach", lambda *_: True)
    assert "plans" in str(lab.secrets.inspect(DEPLOYER, "db"))
