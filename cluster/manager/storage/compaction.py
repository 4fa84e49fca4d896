"""Removes the engine's history by age, so that replaced and removed records do not stay in it.

Engines keep their last 1,000 revisions, and an idle cluster takes days to write that many. They do
not record when a revision was written. So each manager rewrites a key of its own at a fixed
interval, and the earlier revisions of that key tell the age: across restarts, and whatever the wall
clock does.
"""

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog

from strongroom.cluster.engine.interface import REQUEST_ID_SIZE, Committed, Engine, Put
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import ClusterError, Compacted

log = structlog.get_logger(__name__)

HISTORY_S: Final = 3_000.0
"""How long a single manager retains history; with several, it is divided by their number.

In that time the test writes of busy managers fill 1,000 revisions. Clients of `events` may rely on
that much history.
"""
LONGEST_PERIOD_S: Final = 300.0


@dataclass(slots=True)
class Compaction:
    """Periodically removes the engine's old history. Every manager runs one."""

    engine: Engine
    key: bytes
    entropy: Entropy
    count_managers: Callable[[], int]

    async def run(self) -> None:
        """Compact repeatedly until cancelled."""
        while True:
            history_s = HISTORY_S / max(self.count_managers(), 1)
            periods = math.ceil(history_s / LONGEST_PERIOD_S)
            await asyncio.sleep(history_s / periods)
            try:
                await self.compact(periods)
            except Compacted:
                continue  # by the engine itself, or by another manager
            except ClusterError as error:
                log.info("store.not_compacted", code=error.code)

    async def compact(self, periods: int) -> None:
        """Mark the end of a period, and remove the history before the last `periods`."""
        request_id = self.entropy.token(REQUEST_ID_SIZE)
        outcome = await self.engine.transact(request_id, (), (Put(self.key, b"\0"),))
        if not isinstance(outcome, Committed):
            return
        revision = outcome.revision
        for _ in range(periods):
            page = await self.engine.list_page(self.key, at_revision=revision - 1, limit=1)
            if not page.entries:
                return
            revision = page.entries[0].mod_revision
        await self.engine.compact(revision)
