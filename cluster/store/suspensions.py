"""Keeps a manager running when its background work needs a damaged record.

An unexpected error in a background job normally stops the manager. But a damaged record raises
IntegrityError on every manager (see `tables`). If they all stopped, none could report the damage.

So IntegrityError ends only the job's current run. The job is listed as *suspended*, and is retried.
It succeeds once it no longer needs the damaged record.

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
"""The delay before a background job that failed on a damaged record is retried."""


class Suspensions:
    """Tracks the background jobs that failed on a damaged record since this manager started.

    These jobs are reported in the log and by `strongroom status`.
    """

    def __init__(self) -> None:
        self.reasons: dict[str, str] = {}
        """The first error message of each suspended background job, by job name."""
        self.has_intact_peer = False
        """Whether another running manager has no damaged records and can take over the jobs."""
        self._undelivered: set[str] = set()
        """The ids of the nodes whose last delivery failed because of a damaged record."""

    def note(self, error: BaseException, work: str = "") -> None:
        """Record that the background job named `work` failed because of a damaged record.

        `work` defaults to the name of the current asyncio task.
        """
        task = asyncio.current_task()
        work = work or (task.get_name() if task is not None else "unknown")
        if work not in self.reasons:
            self.reasons[work] = str(error)
            log.error("store.work_suspended", work=work, reason=str(error))

    def suspend_deliveries(self, error: BaseException, node_id: str) -> None:
        """Record that a delivery to a node failed because of a damaged record."""
        self._undelivered.add(node_id)
        self.note(error, DELIVERIES)

    def resume_deliveries(self, node_id: str) -> None:
        """Record that a delivery to a node succeeded."""
        self._undelivered.discard(node_id)
        if not self._undelivered:
            self.reasons.pop(DELIVERIES, None)

    @contextmanager
    def skip_if_damaged(self, work: str = "") -> Iterator[None]:
        """Suppress an IntegrityError in the `with` block, and list the job `work` as suspended."""
        try:
            yield
        except IntegrityError as error:
            self.note(error, work)

    async def repeat_if_damaged(self, run: Callable[[], Awaitable[object]]) -> None:
        """Await `run()`, and retry after a delay whenever it raises IntegrityError."""
        while True:
            try:
                await run()
            except* IntegrityError as errors:
                self.note(first_error(errors))
            else:
                return
            await asyncio.sleep(RETRY_S)
