"""Runs the new storage engine into which a restore, migration or quorum recovery copies the store.

Each audit record is copied in its own transaction, and a cluster soon has tens of thousands. One
disk sync for each would take hours on a slow disk. These syncs protect nothing, because a crash
discards the unfinished copy. So the engine receives the copy without syncs. It is then stopped,
flushed to disk and restarted normally, before the copy is compared or used.
"""

import asyncio
from collections.abc import Awaitable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.host.durable import flush_tree
from strongroom.cluster.manager.cancellation import finish_if_cancelled
from strongroom.cluster.manager.storage.engine_start import OPEN_S, StartedEngine, wait_for_engine
from strongroom.cluster.protocol.errors import InvariantViolation


class StartEngine(Protocol):
    """A function that starts the same storage engine on every call, with or without disk syncs."""

    def __call__(self, *, syncs: bool) -> Awaitable[StartedEngine]:
        """Start the engine, without waiting until it responds."""
        ...


@dataclass(slots=True)
class CopyTarget:
    """The engine that receives a copy of the store. Call `open`, and later `make_durable`."""

    start: StartEngine
    directory: Path
    """The directory with the engine's files. No other running engine may have files in it."""
    _started: StartedEngine | None = None

    @property
    def started(self) -> StartedEngine:
        """The running engine, which `make_durable` replaces."""
        if self._started is None:
            raise InvariantViolation("the engine of a copy is used only while it runs")
        return self._started

    async def open(self) -> Engine:
        """Start the engine without disk syncs, and return it once it responds."""
        self._started = await self.start(syncs=False)
        await wait_for_engine(self.started)
        return self.started.engine

    async def make_durable(self) -> Engine:
        """Stop the engine, flush its files and directories, and return it restarted with syncs."""
        await self.stop()
        await asyncio.to_thread(flush_tree, self.directory)
        self._started = await self.start(syncs=True)
        await wait_for_engine(self.started, OPEN_S)
        return self.started.engine

    async def stop(self) -> None:
        """Stop the engine if it runs."""
        if self._started is not None:
            started, self._started = self._started, None
            await finish_if_cancelled(started.stop())
