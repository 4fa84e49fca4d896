"""Tests when a scheduled rotation waits for a node, and when a failed one is retried."""

import msgspec
import pytest

from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.secrets import RotationStep
from tests.unit.control.duties.rotation_steps import (
    HOUR_S,
    add_task,
    pin,
    rotate_with_overlap,
    run_managers,
)
from tests.unit.control.rotation_lab import EVERY_S, RotationLab


async def advance_until_due(rotating: RotationLab) -> None:
    clock = rotating.control.clock
    clock.advance(rotating.secret.schedule.next_at - clock.now_s() + 1)


async def is_rotated_without_n1(rotating: RotationLab) -> bool:
    await advance_until_due(rotating)
    await rotating.control.set_node_state(rotating.node_id, NodeState.DOWN)
    before = rotating.secret.next_number
    await run_managers(rotating)
    return rotating.secret.next_number > before


async def test_scheduled_rotation_waits_while_the_only_task_using_the_secret_is_down(
    rotating: RotationLab,
):
    assert not await is_rotated_without_n1(rotating)
    await rotating.control.set_node_state(rotating.node_id, NodeState.READY)
    await rotating.carry_out()
    assert rotating.party.accepted == {rotating.value(2)}


async def test_scheduled_rotation_runs_if_at_least_one_task_using_the_secret_is_up(
    rotating: RotationLab,
):
    await add_task(rotating)
    assert await is_rotated_without_n1(rotating)


async def test_scheduled_rotation_without_a_hook_does_not_wait_for_a_down_node(
    rotating: RotationLab,
):
    await rotating.scheduled.set_schedule(rotating.control.context(), "db", ScheduleDraft(hook=""))
    assert await is_rotated_without_n1(rotating)


@pytest.mark.parametrize("has_pin", [False, True])
async def test_down_node_delays_a_scheduled_rotation_only_if_it_uses_some_version_of_the_secret(
    rotating: RotationLab, has_pin: bool
) -> None:
    control = rotating.control
    await control.services.remove(control.context(), "web")
    if has_pin:
        await pin(rotating)
    await control.run_rounds(control.duty())
    assert await is_rotated_without_n1(rotating) is not has_pin


async def test_scheduled_rotation_of_a_compromised_secret_does_not_wait_for_a_down_node(
    rotating: RotationLab,
):
    exposed = msgspec.structs.replace(rotating.secret.primary, exposed_at=1.0, exposed_by="n9")
    await rotating.control.write(msgspec.structs.replace(rotating.secret, versions=(exposed,)))
    assert await is_rotated_without_n1(rotating)


@pytest.mark.parametrize("draft", [{}, {"overlap_s": 0.0}])
async def test_manually_requested_rotation_runs_while_a_scheduled_one_waits_for_a_node(
    rotating: RotationLab, draft: dict
) -> None:
    assert not await is_rotated_without_n1(rotating)
    await rotating.start(**draft)
    await run_managers(rotating)
    assert rotating.secret.primary.number == 2


async def test_postponing_a_scheduled_rotation_does_not_postpone_revoking_an_old_password(
    rotating: RotationLab,
):
    await rotate_with_overlap(rotating)
    assert not await is_rotated_without_n1(rotating)
    assert rotating.party.accepted == {rotating.value(2)}


async def run_failing_rotation(rotating: RotationLab) -> float:
    """Run a secret rotation that the test has set up to fail, and assert that it fails. Return the
    number of seconds until the next scheduled attempt.
    """
    await rotating.carry_out(moves=20, step_s=20)
    assert rotating.rotation.step is RotationStep.FAILED
    return rotating.secret.schedule.next_at - rotating.control.clock.now_s()


async def test_failed_rotation_is_retried_within_an_hour_until_unrevoked_passwords_pile_up(
    rotating: RotationLab,
):
    rotating.party.refuses |= {HookAction.PREPARE, HookAction.ROLLBACK}
    for failing in range(6):
        assert len(rotating.secret.revocations) == failing
        await advance_until_due(rotating)
        left_s = await run_failing_rotation(rotating)
        assert HOUR_S / 2 < left_s <= HOUR_S if failing < 5 else left_s > EVERY_S / 2


async def test_rotation_is_not_retried_early_if_the_external_system_rejected_the_new_password(
    rotating: RotationLab,
):
    rotating.party.locks_out = True
    await advance_until_due(rotating)
    assert await run_failing_rotation(rotating) > EVERY_S / 2


async def test_rotation_whose_confirm_hook_failed_is_not_retried_ahead_of_schedule(
    rotating: RotationLab,
):
    rotating.party.refuses.add(HookAction.CONFIRM)
    await advance_until_due(rotating)
    assert await run_failing_rotation(rotating) > EVERY_S / 2


async def test_failed_manual_rotation_is_not_retried_ahead_of_schedule(rotating: RotationLab):
    rotating.party.refuses.add(HookAction.PREPARE)
    await rotating.start()
    assert await run_failing_rotation(rotating) > EVERY_S / 2


async def test_failed_rotation_is_retried_within_one_rotation_interval(rotating: RotationLab):
    draft = ScheduleDraft(every_s=HOUR_S / 4)
    await rotating.scheduled.set_schedule(rotating.control.context(), "db", draft)
    rotating.party.refuses.add(HookAction.PREPARE)
    await advance_until_due(rotating)
    assert await run_failing_rotation(rotating) < HOUR_S / 4
