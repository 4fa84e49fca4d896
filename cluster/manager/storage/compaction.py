"""Discards the storage engine's old revisions, so that replaced and deleted records disappear.

By itself, an engine retains its last 1,000 revisions, which span days in an idle cluster. This
module adds an age limit.

Revisions have no timestamps. Each manager therefore writes a marker at fixed intervals, and
measures age by counting markers. This works across restarts and does not depend on the wall clock.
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
"""How long a cluster with one manager retains the store's old revisions.

Clients of the event stream may rely on 1,000 revisions of history. A busy manager needs this long
to write that many. More managers write faster, so their retention time is proportionally shorter.
"""
LONGEST_PERIOD_S: Final = 300.0


@dataclass(slots=True)
class Compaction:
    """Periodically discards the storage engine's old revisions. Runs on every manager."""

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
        """Discard the revisions that are older than `periods` calls of this method.

        For example, with a call every 5 minutes, `periods=10` retains 50 minutes of history.
        """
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
