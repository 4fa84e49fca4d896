"""Protects work that must not be abandoned halfway when its task is cancelled."""

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

T = TypeVar("T")


async def finish_if_cancelled(work: Awaitable[T]) -> T:
    """Return the result of `work`. A cancellation takes effect only once `work` has ended."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait({task})
        raise
