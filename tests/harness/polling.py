"""Waits in asynchronous tests for a condition that no event signals.

A bare loop around a sleep would spin for ever if a bug kept its condition false. Synchronous tests
use `wait_until` of `tests.harness.clusters.running`.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import Final

TIMEOUT_S: Final = 60.0


async def poll_until[T](
    condition: Callable[[], Awaitable[T | None] | T | None], pause_s: float = 0.02
) -> T:
    """Call `condition`, which may be async, until its result is truthy. Return that result.

    With `pause_s=0`, it is called in every iteration of the event loop. Raises TimeoutError.
    """
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            result = condition()
            if found := await result if inspect.isawaitable(result) else result:
                return found
            await asyncio.sleep(pause_s)
