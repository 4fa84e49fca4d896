"""Keeps a manager running when its background work needs a damaged record.

Reading a damaged record raises IntegrityError (see `tables`). If that ended the manager, as other
unexpected errors do, all managers would end, because all read the same records. None would be left
to report the damage. So the error ends only one pass of the work, which is then listed here as
*suspended*. The pass is repeated, and succeeds once it no longer needs the record.

Source: docs/how-to/audit.md#integrity.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import structlog

from strongroom.cluster.protocol.errors import IntegrityError, first_error

log = structlog.get_logger(__name__)

DELIVERIES: Final = "deliveries"
RETRY_S: Final = 15.0
"""The pause before suspended work is tried again."""


class Suspensions:
    """What this manager has suspended since its start, for the log and `strongroom status`."""

    def __init__(self) -> None:
        self.reasons: dict[str, str] = {}
        """The first error of each kind of work."""
        self.has_intact_peer = False
        """Whether another manager runs and reports no damage, so that it can do the work."""
        self._undelivered: set[str] = set()
        """The nodes whose last delivery needed a damaged record."""

    def note(self, error: BaseException, work: str = "") -> None:
        """Record that `work` met a damaged record; by default, the current asyncio task did."""
        task = asyncio.current_task()
        work = work or (task.get_name() if task is not None else "unknown")
        if work not in self.reasons:
            self.reasons[work] = str(error)
            log.error("store.work_suspended", work=work, reason=str(error))

    def suspend_deliveries(self, error: BaseException, node_id: str) -> None:
        """Record that a delivery to a node met a damaged record."""
        self._undelivered.add(node_id)
        self.note(error, DELIVERIES)

    def resume_deliveries(self, node_id: str) -> None:
        """Record that a delivery to a node succeeded."""
        self._undelivered.discard(node_id)
        if not self._undelivered:
            self.reasons.pop(DELIVERIES, None)

    @contextmanager
    def skip_if_damaged(self, work: str = "") -> Iterator[None]:
        """Leave the block, and record it, if it needs a damaged record."""
        try:
            yield
        except IntegrityError as error:
            self.note(error, work)

    async def repeat_if_damaged(self, run: Callable[[], Awaitable[object]]) -> None:
        """Run a task's function, and again after a pause whenever a damaged record ends it."""
        while True:
            try:
                await run()
            except* IntegrityError as errors:
                self.note(first_error(errors))
            else:
                return
            await asyncio.sleep(RETRY_S)
