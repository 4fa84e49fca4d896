"""Crashes the manager between any two writes of a rotation with a hook.

The next manager must resume from the stored record, and the external system must accept the current
value at every moment.
"""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.store.records.secrets import RotationStep
from strongroom.cluster.store.steps import Write
from tests.harness.components.stores import open_sqlite_store
from tests.unit.control.lab import ControlLab
from tests.unit.control.rotation_lab import RotationLab

PREPARE, CONFIRM, RETIRE, ROLLBACK = (
    HookAction.PREPARE,
    HookAction.CONFIRM,
    HookAction.RETIRE,
    HookAction.ROLLBACK,
)
MAX_WRITES = 40


class Died(Exception):  # noqa: N818  # it is no error
    """Raised in place of a write to the store, to simulate a crash of the manager."""


class CrashingManager:
    """Simulates a manager that crashes once during a secret rotation, and then resumes it.

    The crash comes just before its n-th write to the store, where n is `dies_before`.
    """

    def __init__(self, rotating: RotationLab, dies_before: int) -> None:
        self.rotating = rotating
        self.left = dies_before
        self.died = False

    def guarded(self, write: Write) -> Write:
        self.left -= 1
        if self.left == 0:
            self.died = True
            raise Died
        return write

    async def finish_rotation(self) -> None:
        """Run the secret rotation to its end, and resume it if the manager crashes.

        After each step, assert that the secret's current value is still a working password.
        """
        duty = self.rotating.duty(self.guarded)
        for _ in range(MAX_WRITES):
            try:
                await duty.round()
            except Died:
                duty = self.rotating.duty()
            self.check()
            await self.rotating.apply()
            self.check()
            self.rotating.control.clock.advance(7)
            if self.rotating.rotation.finished_at is not None:
                return

    def check(self) -> None:
        """Assert that the secret's current value is accepted by the fake system that checks
        passwords.

        Also assert that at most one rotation is in progress.
        """
        assert self.rotating.value() in self.rotating.party.accepted
        unfinished = [
            s for s in self.rotating.control.view.rotations.values() if not s.record.finished_at
        ]
        assert len(unfinished) <= 1
        if self.rotating.rotation.step in {RotationStep.GENERATE, RotationStep.PREPARE}:
            assert self.rotating.secret.primary.number == 1


@pytest.fixture
async def rotating(tmp_path: Path, seed: int) -> AsyncIterator[RotationLab]:
    async with open_sqlite_store(tmp_path, seed) as stores:
        control = ControlLab(stores, await stores.open("m1"))
        await control.initialise()
        rotating = RotationLab(control)
        await rotating.initialise()
        yield rotating


@pytest.mark.parametrize("dies_before", range(1, 9))
async def test_rotation_finishes_despite_manager_crash(
    rotating: RotationLab, dies_before: int
) -> None:
    operation = await rotating.start()
    manager = CrashingManager(rotating, dies_before)
    await manager.finish_rotation()
    assert manager.died
    assert rotating.rotation.step is RotationStep.DONE
    assert rotating.secret.primary.number == 2
    assert rotating.party.accepted == {rotating.value()}
    assert {call.operation for call in rotating.party.calls} == {operation}
    assert {call.version for call in rotating.party.calls} == {2}
    _check_order(rotating, [PREPARE, CONFIRM, RETIRE])


@pytest.mark.parametrize("dies_before", range(2, 22, 3))
async def test_rotation_that_its_hook_cannot_confirm_is_rolled_back_despite_a_manager_crash(
    rotating: RotationLab, dies_before: int
) -> None:
    rotating.party.refuses.add(CONFIRM)
    await rotating.start()
    await CrashingManager(rotating, dies_before).finish_rotation()
    assert rotating.rotation.step is RotationStep.FAILED
    assert rotating.secret.primary.number == 1
    assert rotating.value() == b"first"
    assert rotating.party.accepted == {b"first"}
    _check_order(rotating, [PREPARE, CONFIRM, ROLLBACK])


@pytest.mark.parametrize("dies_before", range(1, 14, 3))
async def test_rotation_is_rolled_back_if_the_hook_does_not_reply_even_if_the_manager_crashes(
    rotating: RotationLab, dies_before: int
) -> None:
    rotating.party.lost.add(PREPARE)
    await rotating.start()
    await CrashingManager(rotating, dies_before).finish_rotation()
    assert rotating.rotation.step is RotationStep.FAILED
    assert rotating.value(2) is None
    assert rotating.party.accepted == {b"first"}
    _check_order(rotating, [PREPARE, ROLLBACK])


def _check_order(rotating: RotationLab, actions: list[HookAction]) -> None:
    """Assert that the rotation hook was called with exactly `actions`, in that order.

    An action may occur several times in a row, because a manager retries it after a crash.
    """
    called = rotating.party.actions()
    assert sorted(called, key=actions.index) == called
    assert set(called) == set(actions)
