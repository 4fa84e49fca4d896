"""Tests rotations while a secret's nodes are down, but their programs may still be running."""

import pytest

from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.secrets import RotationStep
from tests.unit.control.duties.rotation_steps import add_task, rotate_without_node, run_managers
from tests.unit.control.rotation_lab import EVERY_S, RotationLab


@pytest.mark.parametrize("overlap_s", [None, 60.0])
async def test_old_password_works_until_a_task_has_the_new_one(
    rotating: RotationLab, overlap_s: float | None
) -> None:
    await rotate_without_node(rotating, overlap_s=overlap_s)
    assert "revokes nothing until a task has version 2" in rotating.findings()[0]
    for _ in range(3):
        rotating.control.clock.advance(EVERY_S)
        await run_managers(rotating)
    assert rotating.party.accepted == {b"first", rotating.value(2)}
    await rotating.control.set_node_state(rotating.node_id, NodeState.READY)
    await rotating.carry_out(moves=20, step_s=5)
    assert rotating.party.accepted == {rotating.value()}
    assert rotating.findings() == []


async def test_old_password_is_revoked_once_any_task_has_the_new_password(rotating: RotationLab):
    other = await add_task(rotating)
    await rotate_without_node(rotating)
    await rotating.control.report_mounted("web", other, {"db": 2})
    await run_managers(rotating)
    assert rotating.party.accepted == {rotating.value(2)}


async def test_old_password_is_not_revoked_until_a_rescheduled_task_has_the_new_one(
    rotating: RotationLab,
):
    await rotate_without_node(rotating)
    other = await rotating.control.join("n2")
    placement = rotating.control.duty()
    await rotating.control.run_rounds(placement)
    rotating.control.clock.advance(DOWN_AFTER_S + 1)
    await rotating.control.run_rounds(placement)
    assert rotating.control.view.tasks_of_node(other)
    await run_managers(rotating)
    assert b"first" in rotating.party.accepted
    await rotating.control.report_mounted("web", other, {"db": 2})
    await run_managers(rotating)
    assert rotating.party.accepted == {rotating.value(2)}


async def test_urgent_rotation_revokes_old_passwords_while_the_node_is_down(rotating: RotationLab):
    await rotate_without_node(rotating)
    await rotate_without_node(rotating, overlap_s=0.0)
    assert rotating.party.accepted == {rotating.value(3)}


@pytest.mark.parametrize("held", [1, 2])
async def test_cancelled_rotation_does_not_revoke_the_password_that_a_down_node_has(
    rotating: RotationLab, held: int
) -> None:
    await rotate_without_node(rotating)
    await rotating.control.report_mounted("web", rotating.node_id, {"db": held})
    await rotating.scheduled.give_up(rotating.control.context(), "db")
    await run_managers(rotating)
    assert rotating.party.accepted == {b"first", rotating.value(held)}
    await rotating.carry_out()
    assert rotating.party.accepted == {b"first"}


async def test_rotation_without_a_hook_does_not_wait_for_a_down_node(rotating: RotationLab) -> None:
    await rotating.scheduled.set_schedule(rotating.control.context(), "db", ScheduleDraft(hook=""))
    await rotate_without_node(rotating)
    assert rotating.rotation.step is RotationStep.DONE
