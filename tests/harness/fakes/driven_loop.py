"""An event loop on which a test can wake sleeping background tasks early."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

TIMEOUT_S = 90.0
_WAKING_ITERATIONS = 8
"""Enough iterations of the event loop for an expired timeout to wake its task."""
_PAUSES = {asyncio.sleep.__code__, asyncio.wait_for.__code__, asyncio.Event.wait.__code__}


class DrivenLoop(asyncio.SelectorEventLoop):
    """An event loop that tracks each task's last timer, so that a test can fire it early."""

    def __init__(self) -> None:
        super().__init__()
        self._timers: dict[asyncio.Task[Any], tuple[asyncio.TimerHandle, Callable[[], Any]]] = {}

    def call_at(self, when, callback, *args, context=None):
        handle = super().call_at(when, callback, *args, context=context)
        task = asyncio.current_task(self)
        if task is not None:
            self._timers[task] = handle, partial(callback, *args)
        return handle

    async def run_passes(self, passes: int) -> set[str]:
        """Wake each named asyncio task `passes` times, waiting each time until it sleeps again.

        Returns the names of the tasks that woke and slept again.
        """
        driven: set[str] = set()
        async with asyncio.timeout(TIMEOUT_S):
            for _ in range(passes):
                tasks = [task for task in self._timers if self._is_paused(task)]
                for task in tasks:
                    handle, expire = self._timers.pop(task)
                    handle.cancel()
                    expire()
                for _ in range(_WAKING_ITERATIONS):
                    await asyncio.sleep(0)
                while not all(task.done() or _is_idle(task) for task in tasks):  # noqa: ASYNC110  # a pause sets no event
                    await asyncio.sleep(0.002)
                driven |= {task.get_name() for task in tasks if not task.done()}
        return driven

    def _is_paused(self, task: asyncio.Task[Any]) -> bool:
        """Return whether an asyncio task is waiting for a timer. Unnamed tasks never count."""
        if task.done() or task.get_name().startswith("Task-"):
            return False
        handle, _ = self._timers[task]
        return not handle.cancelled() and handle.when() > self.time() and _is_idle(task)


def _is_idle(task: asyncio.Task[Any]) -> bool:
    """Return whether an asyncio task sleeps or waits for an event, rather than being busy."""
    innermost: Any = task.get_coro()
    while hasattr(innermost.cr_await, "cr_await"):
        innermost = innermost.cr_await
    return innermost.cr_code in _PAUSES
