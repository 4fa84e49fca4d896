"""A hook is given values: whoever may not name it sets none by hand on a secret that has one."""

import pytest

from strongroom.cluster.control.operations.rollouts import RolloutActions
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.rotations import RotationDraft, ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.secrets import RotationSchedule, RotationStep
from tests.unit.control.lab import DEPLOYER, ControlLab
from tests.unit.control.rotation_lab import RotationLab

TYPED = b"'; text of an operator's; --"


@pytest.fixture
async def reds(rotating: RotationLab) -> RotationLab:
    """The secret with the hook is team red's: a deployer of that team rotates it every day."""
    await rotating.control.secrets.set_labels(
        rotating.control.context(), "db", LabelChange(add={"team": "red"})
    )
    return rotating


async def rotate_by_hand(lab: RotationLab, value: bytes = TYPED) -> None:
    await lab.control.secrets.rotate(lab.control.context(DEPLOYER), "db", SecretBytes(value))


@pytest.mark.threat("T-68")
async def test_hook_is_given_no_text_of_a_deployers(reds: RotationLab) -> None:
    with pytest.raises(PermissionDenied, match=r"hook 'party'.*rotate db --generate"):
        await rotate_by_hand(reds)
    typed = RotationDraft(generator=f"{TYPED.decode()}{{b:16}}")
    with pytest.raises(PermissionDenied, match=r"hook 'party'.*rotate db --generate"):
        await reds.scheduled.start(reds.control.context(DEPLOYER), "db", typed)
    await reds.scheduled.start(reds.control.context(DEPLOYER), "db")
    await reds.scheduled.give_up(reds.control.context(DEPLOYER), "db")
    await reds.carry_out()
    assert TYPED not in reds.party.seen


@pytest.mark.threat("T-68")
async def test_a_deployers_format_is_not_given_to_a_later_hook_unsaid(lab: ControlLab) -> None:
    rotating = RotationLab(lab)
    await rotating.initialise(hook="")
    context, text = lab.context(), f"{TYPED.decode()}{{b:16}}"
    await rotating.scheduled.set_schedule(context, "db", ScheduleDraft(generator=text))
    with pytest.raises(InvalidRequest, match="repeat it with --generate"):
        await rotating.scheduled.set_schedule(lab.context(), "db", ScheduleDraft(hook="party"))
    named = ScheduleDraft(generator=text, hook="party")
    await rotating.scheduled.set_schedule(lab.context(), "db", named)


async def test_deployer_rotates_through_the_hook(reds: RotationLab) -> None:
    await reds.scheduled.start(reds.control.context(DEPLOYER), "db")
    await reds.carry_out()
    assert reds.rotation.step == RotationStep.DONE
    assert reds.secret.primary.number == 2


async def test_admin_sets_a_value_and_is_told_of_the_hook(reds: RotationLab) -> None:
    context = reds.control.context()
    answer = await reds.control.secrets.rotate(context, "db", SecretBytes(b"known to the party"))
    assert answer.body["hook_not_called"] == "party"


async def test_deployer_goes_back_to_what_the_hook_replaced_and_no_further(
    reds: RotationLab,
) -> None:
    """The hook was told of the version before; of an older one it may never have heard."""
    context = reds.control.context
    await reds.control.versions.update(context(), "db", VersionTerms(keep=9))
    for _ in range(2):
        await reds.scheduled.start(context(DEPLOYER), "db")
        await reds.carry_out()
    with pytest.raises(PermissionDenied, match="hook 'party'"):
        await reds.control.versions.rollback(context(DEPLOYER), "db", Rollback(version=1))
    await reds.control.versions.rollback(context(DEPLOYER), "db", Rollback())
    assert reds.secret.primary.number == 2
    await reds.control.versions.rollback(context(), "db", Rollback(version=1))


async def test_taking_a_rollout_back_is_going_back(reds: RotationLab) -> None:
    """An admin's own rotation, of which the hook was never told, goes out step by step."""
    context = reds.control.context
    slowly = PolicyChange(parallelism=1, monitor_s=60.0)
    answer = await reds.control.secrets.rotate(
        context(), "db", SecretBytes(b"an admin's"), policy=slowly
    )
    actions = RolloutActions(reds.control.requests)
    with pytest.raises(PermissionDenied, match="hook 'party'"):
        await actions.rollback(context(DEPLOYER), str(answer.body["rollout"]))
    await actions.rollback(context(), str(answer.body["rollout"]))


async def test_schedule_with_a_hook_is_ended_by_whoever_may_name_one(reds: RotationLab) -> None:
    with pytest.raises(PermissionDenied, match="hook 'party'"):
        await reds.scheduled.remove_schedule(reds.control.context(DEPLOYER), "db")
    assert reds.secret.schedule is not None


async def test_hook_outlives_the_timer(reds: RotationLab) -> None:
    """Without it the next rotation changes the files and not the third party."""
    context = reds.control.context
    await reds.scheduled.remove_schedule(context(), "db")
    assert reds.secret.schedule == RotationSchedule(0.0, "password", 32, "party")
    await reds.start()
    await reds.carry_out()
    assert reds.party.accepted == {reds.value()}
    await reds.scheduled.remove_schedule(context(), "db", hook=True)
    assert reds.secret.schedule is None


async def test_timer_without_a_hook_is_the_deployers(reds: RotationLab) -> None:
    context = reds.control.context
    await reds.scheduled.set_schedule(context(), "db", ScheduleDraft(hook=""))
    await reds.scheduled.remove_schedule(context(DEPLOYER), "db")
    assert reds.secret.schedule is None
    await rotate_by_hand(reds)


async def test_admins_test_a_hook_for_a_secret_that_has_it(reds: RotationLab) -> None:
    with pytest.raises(PermissionDenied):
        await reds.scheduled.test_hook(reds.control.context(DEPLOYER), "party")
    answer = await reds.scheduled.test_hook(reds.control.context(), "party")
    assert answer.body["secret"] == "db"
    assert answer.body["problem"] == ""
    assert reds.party.told == []
    reds.party.refuses.add(HookAction.TEST)
    answer = await reds.scheduled.test_hook(reds.control.context(), "party", "other")
    assert answer.body["problem"] == "no right for other"
