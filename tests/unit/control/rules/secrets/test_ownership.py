"""Tests whether another team's failing service can stop the rotation of a shared secret.

Team blue owns `db` and the service `pay`. Team red's service `trial` fails with each new version.
"""

import msgspec
import pytest

from strongroom.cluster.control.operations.rollouts import RolloutActions, RolloutStatus
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.rules.rollouts import rollbacks
from strongroom.cluster.control.rules.secrets.ownership import Ownership
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.manager.reporting.object_findings import revoked_pins
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.api.service_specs import (
    HealthDraft,
    ReferenceDraft,
    ServiceDraft,
    UpdateDraft,
)
from strongroom.cluster.protocol.api.teams import TeamDraft
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.ids import SecretId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.deliveries import RolloutState
from strongroom.cluster.store.records.members import Level, OperatorRecord, OperatorRole
from strongroom.cluster.store.records.secrets import RotationStep
from strongroom.cluster.store.records.services import FailureAction, task_id
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.control.rules.owners import BLUE, RED, add_teams, expose, let_owner_decide

CHECK = HealthDraft(command=["/bin/check"])
ROLLS_BACK = UpdateDraft(on_failure=FailureAction.ROLLBACK)


class SharedSecret:
    def __init__(self, lab):
        self.lab = lab
        self.duty = lab.duty()
        self.failing = {"trial"}
        self.errors = {}

    async def set_up(self, red=ROLLS_BACK, **blue):
        await add_teams(self.lab)
        await self.lab.create_secret("db", **BLUE)
        self.node = await self.lab.join("n1")
        await self.lab.create_service("pay", "db", labels=BLUE, **blue)
        await self.lab.create_service(
            "trial", "db", labels=RED, uid=21_001, health=CHECK, update=red
        )
        await self.run()
        self.ann = self.lab.principal(Kind.OPERATOR, "ann", "1")

    def task(self, name):
        service = self.lab.view.service_by_name(name).record
        return self.lab.view.tasks[task_id(service.id, self.node)].record

    def get_versions(self):
        """Return the version numbers of the secret `db` that the services `pay` and `trial` are
        currently assigned, in that order.
        """
        secret = self.lab.view.secret_by_name("db").record
        held = (self.lab.view.holds.version(self.task(n), SecretId(secret.id)) for n in NAMES)
        return tuple(number or secret.primary.number for number in held)

    async def run(self, rounds=5):
        """Drive a secret's rollout forward by `rounds` steps. Each step runs the manager's
        background job, and then simulates the agent's report of each service's secret version and
        health.
        """
        for _ in range(rounds):
            await self.lab.run_rounds(self.duty)
            for name, number in zip(NAMES, self.get_versions(), strict=True):
                await self.lab.report_mounted(
                    name, self.node, {"db": number}, self.errors.get(name, "")
                )
                status = self.lab.view.task_statuses[self.task(name).id].record
                is_healthy = name not in self.failing or number == 1
                await self.lab.write(msgspec.structs.replace(status, healthy=is_healthy))
        await self.lab.run_rounds(self.duty)

    async def rotate(self, rounds=5):
        context = self.lab.context(self.ann)
        value = b"value %d" % self.lab.view.secret_by_name("db").record.next_number
        response = await self.lab.secrets.rotate(context, "db", SecretBytes(value))
        self.rollout = response.body["rollout"]
        await self.run(rounds)

    def inspect_rollout(self):
        return RolloutStatus(self.lab.requests).inspect(self.ann, self.rollout)


NAMES = ("pay", "trial")


@pytest.fixture
def shared(lab):
    return SharedSecret(lab)


async def test_owner_sees_that_another_teams_service_rolled_back_the_rotation(shared):
    await shared.set_up()
    await shared.rotate()
    shown = shared.inspect_rollout()
    assert shared.get_versions() == (1, 1)
    assert shown["state"] == "rolled_back"
    assert "another team's service on n1: unhealthy" in shown["reason"]
    assert "`strongroom secret update db --owner-decides`" in shown["reason"]
    assert "trial" not in str(shown)
    await let_owner_decide(shared.lab)
    await shared.rotate()
    assert shared.get_versions() == (3, 3)
    assert shared.inspect_rollout()["state"] == "finished"


async def test_team_that_does_not_own_a_secret_is_not_advised_to_use_the_owner_decides_flag(shared):
    await shared.set_up()
    await shared.rotate()
    grants = {("team", "red"): Level.CONTROL, ("team", "blue"): Level.USE}
    red = Principal(None, "red", Role.MEMBER, grants=grants)
    shown = RolloutStatus(shared.lab.requests).inspect(red, shared.rollout)
    assert shown["reason"] == "trial on n1: unhealthy"


async def test_secret_owner_can_resume_a_rollout_paused_by_a_failure_in_another_team(shared):
    await shared.set_up(UpdateDraft())
    await shared.rotate()
    assert shared.inspect_rollout()["state"] == "paused"
    assert "--owner-decides" in shared.inspect_rollout()["reason"]
    await let_owner_decide(shared.lab)
    await RolloutActions(shared.lab.requests).resume(shared.lab.context(shared.ann), shared.rollout)
    await shared.run()
    assert shared.get_versions() == (2, 2)
    assert shared.inspect_rollout()["state"] == "finished"


@pytest.mark.threat("T-150")
@pytest.mark.parametrize("protect", [let_owner_decide, expose])
@pytest.mark.parametrize("blue", [{}, {"health": CHECK, "update": ROLLS_BACK}])
async def test_another_team_cannot_stop_a_rotation_if_the_secret_leaked_or_its_owner_forces_it(
    shared, protect, blue
):
    slow = UpdateDraft(on_failure=FailureAction.ROLLBACK, parallelism=1, delay_s=3600)
    await shared.set_up(slow, **blue)
    await protect(shared.lab)
    await shared.rotate()
    assert shared.get_versions() == (2, 2)
    assert shared.inspect_rollout()["state"] == "finished"


@pytest.mark.control("T-150", without="cluster/control/rules/secrets/ownership.py::Ownership")
async def test_another_team_could_undo_a_rotation_if_secret_ownership_were_not_checked(
    shared, monkeypatch
):
    await shared.set_up()
    await let_owner_decide(shared.lab)
    await shared.rotate()
    assert shared.get_versions() == (2, 2)
    monkeypatch.setattr(Ownership, "is_foreign", lambda *_: False)
    await shared.rotate()
    assert shared.get_versions() == (2, 2)
    assert shared.inspect_rollout()["version"] == 3


async def test_turning_off_the_owner_decides_flag_lets_other_teams_undo_a_rotation(shared):
    await shared.set_up()
    await let_owner_decide(shared.lab)
    await let_owner_decide(shared.lab, decides=False)
    await shared.rotate()
    assert shared.get_versions() == (1, 1)


@pytest.mark.parametrize("blue", [{}, {"health": CHECK, "update": ROLLS_BACK}])
async def test_owner_decides_flag_prevents_a_rollback_when_delivery_to_another_team_fails(
    shared, blue
):
    await shared.set_up(**blue)
    await let_owner_decide(shared.lab)
    shared.errors["trial"] = "no space"
    await shared.rotate()
    shown = shared.inspect_rollout()
    assert shared.get_versions() == (2, 2)
    assert shown["state"] == "failed"
    assert shown["reason"] == "another team's service on n1: its agent reports an error"


async def test_owner_decides_flag_still_allows_a_rollback_when_a_service_of_the_owner_fails(
    shared,
):
    await shared.set_up(health=CHECK, update=ROLLS_BACK)
    await let_owner_decide(shared.lab)
    shared.failing = {"pay"}
    await shared.rotate(rounds=0)
    assert shared.get_versions() == (2, 1)
    await shared.run()
    assert shared.get_versions() == (1, 1)
    assert shared.inspect_rollout()["state"] == "rolled_back"
    assert "--owner-decides" not in shared.inspect_rollout()["reason"]


@pytest.mark.parametrize(
    ("labels", "is_foreign"),
    [(BLUE, False), (RED, True), ({}, False), ({**RED, "env": "all"}, True), ({"ci": "x"}, True)],
)
async def test_service_of_another_team_cannot_pose_as_the_secret_owner_by_adding_a_label(
    lab, labels, is_foreign
):
    await add_teams(lab)
    both = TeamDraft(name="operations", grants={"env=all": "control", "team=blue": "control"})
    await Teams(lab.requests).create(lab.context(), both)
    await lab.write(
        OperatorRecord(id="ci", role=OperatorRole.DEPLOYER, labels={"ci": "x"}, created_at=0.0)
    )
    await lab.create_secret("db", **BLUE)
    service = await lab.create_service("web", "db", labels=labels)
    secret = lab.view.secret_by_name("db").record
    assert Ownership(lab.view).is_foreign(secret, service.record.id) is is_foreign


@pytest.mark.threat("T-151")
async def test_rollout_is_never_rolled_back_to_a_compromised_version(shared):
    await shared.set_up(health=CHECK, update=ROLLS_BACK)
    shared.failing = {"pay"}
    await expose(shared.lab)
    await shared.rotate()
    shown = shared.inspect_rollout()
    assert shared.get_versions()[0] == 2
    assert shown["state"] == "paused"
    assert shown["before_exposed"] is True
    assert "a version that an evicted node had" in shown["reason"]
    actions = RolloutActions(shared.lab.requests)
    with pytest.raises(Conflict, match="--to 1"):
        await actions.rollback(shared.lab.context(shared.ann), shared.rollout)
    await shared.lab.versions.rollback(shared.lab.context(shared.ann), "db", Rollback(version=1))
    assert shared.get_versions() == (1, 1)


@pytest.mark.control(
    "T-151", without="cluster/control/rules/rollouts/rollbacks.py::_check_before_version"
)
async def test_without_the_compromise_check_automatic_rollback_restores_a_stolen_value(
    shared, monkeypatch
):
    await shared.set_up(health=CHECK, update=ROLLS_BACK)
    shared.failing = {"pay"}
    await expose(shared.lab)
    await shared.rotate()
    assert shared.get_versions()[0] == 2
    monkeypatch.setattr(rollbacks, "_check_before_version", lambda *_, **__: None)
    await RolloutActions(shared.lab.requests).resume(shared.lab.context(), shared.rollout)
    await shared.run()
    assert shared.get_versions()[0] == 1


async def test_failed_service_update_does_not_roll_back_to_a_compromised_secret(fleet):
    await fleet.set_up()
    lab = fleet.lab
    await lab.create_secret("other")
    await expose(lab)
    update = await lab.services.update(lab.context(), "app", fleet.draft("other"))
    await fleet.run_placement()
    canary = next(n for n in fleet.nodes if lab.view.holds.spec(fleet.task(n)) is None)
    await lab.report_mounted("app", canary, {}, error="no space")
    await fleet.run_placement()
    assert fleet.rollout(update.body["rollout"]).state is RolloutState.PAUSED
    (reference,) = lab.view.service_by_name("app").record.spec.references
    assert reference.secret_id == lab.view.secret_by_name("other").record.id


@pytest.fixture
async def hooked(lab):
    made = RotationLab(lab)
    await made.initialise()
    await add_teams(lab)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))
    return made


@pytest.mark.parametrize(("is_exposed", "primary"), [(False, 1), (True, 2)])
async def test_failed_confirm_hook_does_not_cause_a_rollback_to_a_compromised_version(
    hooked, is_exposed, primary
):
    if is_exposed:
        await expose(hooked.control)
    hooked.party.refuses.add(HookAction.CONFIRM)
    await hooked.start()
    await hooked.carry_out(20, step_s=60)
    assert hooked.rotation.step == RotationStep.FAILED
    assert hooked.secret.primary.number == primary
    assert hooked.value() in hooked.party.accepted
    owed = [
        finding
        for finding in hooked.findings()
        if "version 1 of secret db must still be" in finding
    ]
    assert len(owed) == is_exposed


@pytest.mark.parametrize("protect", [None, let_owner_decide, expose])
async def test_old_password_stays_valid_by_default_while_another_team_uses_it(hooked, protect):
    """The password is revoked anyway if it has leaked, or if its owner set `--owner-decides`."""
    lab = hooked.control
    pin = [ReferenceDraft(source="db", version=1)]
    await lab.create_service("trial", labels=RED, uid=21_001, references=pin)
    if protect is not None:
        await protect(lab)
    await hooked.start()
    await hooked.carry_out()
    assert (b"first" in hooked.party.accepted) is (protect is None)
    assert bool(list_pin_findings(lab)) is (protect is not None)


def list_pin_findings(lab, team="red"):
    member = Principal(None, team, Role.MEMBER, grants={("team", team): Level.CONTROL})
    return [finding["why"] for finding in revoked_pins(lab.view, member)]


async def test_team_is_warned_while_its_service_pins_a_revoked_secret_version(hooked):
    lab = hooked.control
    trial = {"labels": RED, "uid": 21_001}
    await lab.create_service("trial", references=[ReferenceDraft(source="db", version=1)], **trial)
    await let_owner_decide(lab)
    await hooked.start()
    await hooked.carry_out()
    (named,) = list_pin_findings(lab)
    assert named.startswith("service trial pins version 1 of secret db, which was revoked")
    (counted,) = list_pin_findings(lab, "blue")
    assert counted == "pins of a version that was revoked: 1; an admin sees which"
    draft = ServiceDraft(references=[ReferenceDraft(source="db")], gid=21_001, **trial)
    await lab.services.update(lab.context(), "trial", draft)
    assert list_pin_findings(lab) == []


async def test_scheduled_rotation_says_that_another_team_undid_it(hooked):
    lab = hooked.control
    await lab.create_service("trial", "db", labels=RED, uid=21_001, update=ROLLS_BACK)
    await lab.run_rounds(lab.duty())
    await hooked.start()
    await hooked.carry_out(5)
    await lab.report_mounted("trial", hooked.node_id, {"db": 1}, error="no space")
    await hooked.carry_out(2)
    assert hooked.secret.primary.number == 1
    assert "--owner-decides" in hooked.rotation.error
    assert "secret update db --owner-decides" in hooked.inspect_rotation()["rotation"]["error"]
