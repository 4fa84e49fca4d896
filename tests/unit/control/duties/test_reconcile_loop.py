"""The loop of a duty: a change, a wake or the end of its pause begins the next pass."""

import asyncio

import pytest

from strongroom.cluster.control.duties.reconcile_loop import Pause, ReconcileLoop, changes_of
from strongroom.cluster.store.records.kinds import Kind
from tests.unit.control.lab import ControlLab

PATIENCE_S = 30.0


class Passes:
    """A duty that counts its passes."""

    def __init__(self, lab: ControlLab, wait_s: float) -> None:
        self.loop = ReconcileLoop(lab.view, changes_of(Kind.SERVICE), self.reconcile)
        self.wait_s = wait_s
        self.begun: asyncio.Queue[bool] = asyncio.Queue()

    async def reconcile(self) -> Pause:
        self.begun.put_nowait(self.loop.timed_out)
        return Pause(self.wait_s)

    async def next_timed_out(self) -> bool:
        async with asyncio.timeout(PATIENCE_S):
            return await self.begun.get()


async def test_a_change_of_its_kinds_or_a_wake_ends_the_pause(lab: ControlLab) -> None:
    passes = Passes(lab, wait_s=1000.0)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(passes.loop.run())
        assert not await passes.next_timed_out()
        await lab.secret("db")
        await asyncio.sleep(0.01)
        assert passes.begun.empty()
        await lab.service("web", "db")
        assert not await passes.next_timed_out()
        passes.loop.wake()
        assert not await passes.next_timed_out()
        running.cancel()


async def test_without_a_change_the_pause_ends_by_itself(lab: ControlLab) -> None:
    passes = Passes(lab, wait_s=0.01)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(passes.loop.run())
        assert not await passes.next_timed_out()
        assert await passes.next_timed_out()
        running.cancel()


async def test_what_a_pass_raises_ends_the_loop(lab: ControlLab) -> None:
    async def fail() -> Pause:
        raise ValueError

    with pytest.raises(ValueError):  # its own
        await ReconcileLoop(lab.view, changes_of(Kind.SERVICE), fail).run()
