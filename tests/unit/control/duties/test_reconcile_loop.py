"""A reconcile loop runs again after a relevant change, a call of `wake`, or a timeout."""

import asyncio

import pytest

from strongroom.cluster.control.duties.reconcile_loop import Pause, ReconcileLoop, changes_of
from strongroom.cluster.store.records.kinds import Kind
from tests.unit.control.lab import ControlLab

TIMEOUT_S = 30.0


class RecordingDuty:
    """A fake background job that records why each of its runs began: True if its timer expired, and
    False for any other cause, such as a change to a service.
    """

    def __init__(self, lab: ControlLab, wait_s: float) -> None:
        self.loop = ReconcileLoop(lab.view, changes_of(Kind.SERVICE), self.reconcile)
        self.wait_s = wait_s
        self.begun: asyncio.Queue[bool] = asyncio.Queue()

    async def reconcile(self) -> Pause:
        self.begun.put_nowait(self.loop.timed_out)
        return Pause(self.wait_s)

    async def next_timed_out(self) -> bool:
        async with asyncio.timeout(TIMEOUT_S):
            return await self.begun.get()


async def test_loop_runs_again_after_a_relevant_change_or_wake_call(lab: ControlLab) -> None:
    passes = RecordingDuty(lab, wait_s=1000.0)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(passes.loop.run())
        assert not await passes.next_timed_out()
        await lab.create_secret("db")
        await asyncio.sleep(0.01)
        assert passes.begun.empty()
        await lab.create_service("web", "db")
        assert not await passes.next_timed_out()
        passes.loop.wake()
        assert not await passes.next_timed_out()
        running.cancel()


async def test_loop_runs_again_after_its_timeout_without_a_change(lab: ControlLab) -> None:
    passes = RecordingDuty(lab, wait_s=0.01)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(passes.loop.run())
        assert not await passes.next_timed_out()
        assert await passes.next_timed_out()
        running.cancel()


async def test_exception_in_reconcile_ends_the_loop(lab: ControlLab) -> None:
    async def fail() -> Pause:
        raise ValueError

    with pytest.raises(ValueError):
        await ReconcileLoop(lab.view, changes_of(Kind.SERVICE), fail).run()
