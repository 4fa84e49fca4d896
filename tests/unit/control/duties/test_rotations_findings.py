"""The command that `status` suggests for a failed rotation resolves the problem."""

import pytest

from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.manager.reporting.object_findings import failed_rotations
from tests.unit.control.lab import ADMIN, AUDITOR
from tests.unit.control.rotation_lab import RotationLab


@pytest.fixture
async def failing(lab) -> RotationLab:
    rotating = RotationLab(lab)
    await rotating.initialise()
    rotating.party.refuses.add(HookAction.PREPARE)
    await rotating.start()
    await rotating.carry_out(moves=2)
    return rotating


def list_suggested_commands(rotating: RotationLab, principal=ADMIN) -> list[str]:
    found = failed_rotations(rotating.control.view, principal)
    return [fix["command"] for finding in found for fix in finding.get("fixes", [])[-1:]]


async def test_status_says_how_to_cancel_a_rotation_that_keeps_failing(
    failing: RotationLab,
):
    assert list_suggested_commands(failing) == ["strongroom secret rotate db --give-up"]
    assert list_suggested_commands(failing, AUDITOR) == []
    await failing.scheduled.give_up(failing.control.context(), "db")
    await failing.carry_out()
    assert list(failed_rotations(failing.control.view, ADMIN)) == []


@pytest.mark.parametrize("has_schedule", [True, False])
async def test_status_suggests_rotating_again_after_a_failed_rotation(
    failing: RotationLab, has_schedule: bool
) -> None:
    await failing.carry_out(step_s=600)
    failing.party.refuses.clear()
    if not has_schedule:
        await failing.scheduled.remove_schedule(failing.control.context(), "db", hook=True)
    (command,) = list_suggested_commands(failing)
    assert command.startswith("strongroom secret rotate db --generate")
    kind = command.partition("--generate")[2].split()[:1]
    await failing.start(**({"generator": kind[0]} if kind else {}))
    await failing.carry_out()
    assert list(failed_rotations(failing.control.view, ADMIN)) == []
