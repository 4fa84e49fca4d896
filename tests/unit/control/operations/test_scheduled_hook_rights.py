"""A rotation hook receives its secret's values, so only admins may choose those values."""

import pytest

from strongroom.cluster.control.operations.hooks import HookChecks
from strongroom.cluster.control.operations.rollouts import RolloutActions
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.rotations import RotationDraft, ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.secrets import RotationSchedule, RotationStep
from tests.unit.control.lab import DEPLOYER, ControlLab
from tests.unit.control.rotation_lab import RotationLab

TYPED = b"'; text of an operator's; --"


@pytest.fixture
async def reds(rotating: RotationLab) -> RotationLab:
    """A test cluster whose secret `db` has a rotation hook and the label `team=red`. The label lets
    the deployer of team red manage the secret.
    """
    await rotating.control.secrets.set_labels(
        rotating.control.context(), "db", LabelChange(add={"team": "red"})
    )
    return rotating


async def rotate_by_hand(lab: RotationLab, value: bytes = TYPED) -> None:
    context = lab.control.context(DEPLOYER)
    await lab.control.secrets.rotate(context, "db", SecretBytes(value), already_set=True)


@pytest.mark.threat("T-68")
async def test_deployer_cannot_pass_chosen_text_to_a_rotation_hook(reds: RotationLab) -> None:
    with pytest.raises(PermissionDenied, match=r"hook 'party'.*rotate db --generate"):
        await rotate_by_hand(reds)
    typed = RotationDraft(generator=f"{TYPED.decode()}{{b:16}}")
    with pytest.raises(PermissionDenied, match=r"hook 'party'.*rotate db --generate"):
        await reds.scheduled.start(reds.control.context(DEPLOYER), "db", typed)
    await reds.scheduled.start(reds.control.context(DEPLOYER), "db")
    await reds.scheduled.give_up(reds.control.context(DEPLOYER), "db")
    await reds.carry_out()
    await reds.start()
    await reds.carry_out()
    assert reds.party.seen
    assert not any(TYPED in value for value in reds.party.seen)


@pytest.mark.threat("T-68")
async def test_adding_a_rotation_hook_requires_confirming_a_custom_password_format(
    lab: ControlLab,
):
    rotating = RotationLab(lab)
    await rotating.initialise(hook="")
    context, text = lab.context(), f"{TYPED.decode()}{{b:16}}"
    await rotating.scheduled.set_schedule(context, "db", ScheduleDraft(generator=text))
    with pytest.raises(InvalidRequest, match="repeat it with --generate"):
        await rotating.scheduled.set_schedule(lab.context(), "db", ScheduleDraft(hook="party"))
    named = ScheduleDraft(generator=text, hook="party")
    await rotating.scheduled.set_schedule(lab.context(), "db", named)


async def test_deployer_may_start_a_rotation_that_calls_the_secrets_hook(reds: RotationLab) -> None:
    await reds.scheduled.start(reds.control.context(DEPLOYER), "db")
    await reds.carry_out()
    assert reds.rotation.step == RotationStep.DONE
    assert reds.secret.primary.number == 2


@pytest.mark.parametrize("value", [b"unknown to the party", b"first"], ids=["new", "current"])
async def test_value_for_a_secret_with_a_hook_is_refused_even_from_an_admin(reds, value):
    before = reds.secret
    with pytest.raises(Conflict):
        await reds.control.secrets.rotate(reds.control.context(), "db", SecretBytes(value))
    assert reds.secret == before


async def test_value_that_is_already_set_revokes_nothing_until_the_hook_has_tested_another(reds):
    """The operator may be wrong, and the old password is then the only one that works."""
    context = reds.control.context()
    await reds.control.secrets.rotate(context, "db", SecretBytes(b"typed"), already_set=True)
    await reds.carry_out()
    assert reds.value() == b"typed"
    assert b"first" in reds.party.accepted
    assert any("must still be revoked" in finding for finding in reds.findings())
    await reds.start()
    await reds.carry_out()
    assert reds.party.accepted == {reds.value()}


async def test_deployer_can_roll_back_only_one_version_if_the_secret_has_a_rotation_hook(
    reds: RotationLab,
):
    """A rotation hook runs with the manager's privileges and receives the secret's value, so a
    deployer must not be able to choose that value. Returning to the previous version is safe,
    because the hook has already seen it. An older version may hold a value that the hook never saw.
    """
    context = reds.control.context
    await reds.control.versions.update(context(), "db", VersionTerms(keep=9))
    for overlap_s in (None, 600.0):  # the overlap keeps version 2 from being revoked
        await reds.scheduled.start(context(DEPLOYER), "db", RotationDraft(overlap_s=overlap_s))
        await reds.carry_out()
    with pytest.raises(PermissionDenied, match="hook 'party'"):
        await reds.control.versions.rollback(context(DEPLOYER), "db", Rollback(version=1))
    await reds.control.versions.rollback(context(DEPLOYER), "db", Rollback())
    assert reds.secret.primary.number == 2


async def test_deployer_cannot_roll_back_manual_rotation_of_a_secret_with_a_hook(reds: RotationLab):
    """Only an admin may change a secret's value without going through its rotation hook. Undoing an
    admin's manual change would bypass the hook too, so a deployer is refused, even while that
    change is still being rolled out.
    """
    context = reds.control.context
    slowly = PolicyChange(parallelism=1, monitor_s=60.0)
    response = await reds.control.secrets.rotate(
        context(), "db", SecretBytes(b"an admin's"), policy=slowly, already_set=True
    )
    actions = RolloutActions(reds.control.requests)
    with pytest.raises(PermissionDenied, match="hook 'party'"):
        await actions.rollback(context(DEPLOYER), str(response.body["rollout"]))
    await actions.rollback(context(), str(response.body["rollout"]))


async def test_deployer_cannot_remove_a_schedule_that_has_a_rotation_hook(reds: RotationLab):
    with pytest.raises(PermissionDenied, match="hook 'party'"):
        await reds.scheduled.remove_schedule(reds.control.context(DEPLOYER), "db")
    assert reds.secret.schedule is not None


async def test_removing_a_schedule_keeps_the_rotation_hook_by_default(reds: RotationLab) -> None:
    """A secret can still be rotated on request after its schedule is removed. If its hook were gone
    too, that rotation would give services a new password that the external system, such as a
    database, does not accept.
    """
    context = reds.control.context
    await reds.scheduled.remove_schedule(context(), "db")
    assert reds.secret.schedule == RotationSchedule(0.0, "password", 32, "party")
    await reds.start()
    await reds.carry_out()
    assert reds.party.accepted == {reds.value()}
    await reds.scheduled.remove_schedule(context(), "db", hook=True)
    assert reds.secret.schedule is None


async def test_deployer_can_remove_a_rotation_schedule_that_has_no_hook(reds: RotationLab) -> None:
    context = reds.control.context
    await reds.scheduled.set_schedule(context(), "db", ScheduleDraft(hook=""))
    await reds.scheduled.remove_schedule(context(DEPLOYER), "db")
    assert reds.secret.schedule is None
    await rotate_by_hand(reds)


async def test_only_an_admin_may_test_a_rotation_hook_and_is_told_why_it_fails(reds: RotationLab):
    checks = HookChecks(reds.control.requests, reds.control.entropy, reds.party)
    with pytest.raises(PermissionDenied):
        await checks.test(reds.control.context(DEPLOYER), "party")
    response = await checks.test(reds.control.context(), "party")
    assert response.body["secret"] == "db"
    assert response.body["problem"] == ""
    assert reds.party.calls == []
    reds.party.refuses.add(HookAction.TEST)
    response = await checks.test(reds.control.context(), "party", "other")
    assert response.body["problem"] == "no right for other"
