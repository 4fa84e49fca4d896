"""Protects work that must not be abandoned halfway when its task is cancelled."""

import asyncio
from collections.abc import Awaitable


async def finish_if_cancelled[T](work: Awaitable[T]) -> T:
    """Return the result of `work`. A cancellation takes effect only once `work` has ended."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait({task})
        raise
