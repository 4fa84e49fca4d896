"""Replaces the storage engine of an unlocked manager, for a migration or a quorum recovery.

The manager stops serving requests, the engine is replaced, and the manager resumes with the new
engine. If the replacement fails, the manager resumes with the old engine. The replacement continues
even if the requesting client disconnects. Recovery is implemented in `quorum_recovery`, and
migration in the feature `store_migration`.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

from strongroom.cluster.config import Config
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.recovery import quorum_recovery
from strongroom.cluster.manager.storage.engine_start import StartedEngine
from strongroom.cluster.manager.storage.pausing import PausableManager
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.api.admin import LostQuorum, MigrateRequest, RecoverRequest, Step
from strongroom.cluster.protocol.api.copied import copy_fields
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NoQuorum,
    OutcomeUnknown,
    Unavailable,
)
from strongroom.cluster.seal.unlock import SealFileContents, SealKey

ReportProgress = Callable[[str | Step], None]
"""A callback that reports progress, as a `Step` or as the step's name."""


class Background:
    """Runs one job at a time in a background task that survives a client disconnect."""

    def __init__(self, lock: asyncio.Lock) -> None:
        """Create the runner. `lock` serialises all changes of the manager's state."""
        self._lock = lock
        self._task: asyncio.Task[None] | None = None

    async def run[Line](
        self, work: Callable[[Callable[[str | Line], None]], Awaitable[None]]
    ) -> AsyncIterator[Step | Line]:
        """Run `work` in a background task, and yield the progress that it reports.

        Exceptions from `work` propagate. Raises Conflict if a previous job is still running.
        """
        if self._task is not None and not self._task.done():
            raise Conflict("the engine is already being replaced; wait until that is done")
        steps: asyncio.Queue[str | Line] = asyncio.Queue()

        async def run_locked() -> None:
            async with self._lock:
                await work(steps.put_nowait)

        task = self._task = asyncio.create_task(run_locked(), name="engine-change")
        while not (task.done() and steps.empty()):
            next_step = asyncio.create_task(steps.get())
            try:
                await asyncio.wait({task, next_step}, return_when=asyncio.FIRST_COMPLETED)
            finally:
                next_step.cancel()  # also if the client disconnects
            if next_step.done():
                step = next_step.result()
                yield Step(step=step) if isinstance(step, str) else step
        task.result()
        yield Step(done=True)

    async def stop(self) -> None:
        """Cancel the running job, if any, because the manager is shutting down."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)


Changed = tuple[StartedEngine, Exception | None]
"""The outcome of replacing a storage engine: the engine to use next, and the error or None."""
MigrateStore = Callable[["EngineChanges", ReportProgress], Awaitable[None]]


@dataclass(slots=True)
class EngineChanges:
    """The operations that replace a manager's storage engine: migration and quorum recovery."""

    life: PausableManager
    config: Config
    clock: Clock
    entropy: Entropy
    lock: asyncio.Lock
    migrate_store: MigrateStore | None
    background: Background = field(init=False)

    def __post_init__(self) -> None:
        self.background = Background(self.lock)

    def migrate(self, request: MigrateRequest) -> AsyncIterator[Step]:
        """Migrate the store from SQLite to etcd, yielding progress reports.

        If the migration fails, the manager continues to use SQLite.
        """
        if request.to != "etcd":
            raise InvalidRequest("a store can only be migrated to etcd")
        if self.migrate_store is None:
            raise InvalidRequest("this build cannot migrate a store; restore a backup onto etcd")
        return self.background.run(partial(self.migrate_store, self))

    async def lost_quorum(self) -> LostQuorum:
        """Return which managers are unreachable, and how up to date the local store is.

        Raises Conflict if a majority of the managers is reachable.
        """
        loss = await quorum_recovery.inspect_loss(self.config, self.life.engine())
        return copy_fields(loss, LostQuorum)

    def recover_quorum(self, request: RecoverRequest) -> AsyncIterator[Step]:
        """Make this manager the only member after a permanent loss of quorum, yielding progress."""
        if not request.data_may_be_lost:
            raise InvalidRequest(
                "data that only the lost managers held are lost; set data_may_be_lost to agree"
            )
        return self.background.run(self._recover_quorum)

    async def _recover_quorum(self, report: ReportProgress) -> None:
        loss = await quorum_recovery.inspect_loss(self.config, self.life.engine())

        async def change(contents: SealFileContents, key: SealKey, old: StartedEngine) -> Changed:
            recovery = quorum_recovery.Recovery(
                self.config, contents, self.clock, self.entropy, loss.voters, key.opener
            )
            following, failure = await quorum_recovery.run_recovery(recovery, old, report)
            if failure is None and recovery.review is not None:
                report(Step(step="rights are suspended", review=recovery.review))
            return following, failure

        await self.replace_engine(
            State.RECOVERING,
            change,
            report,
            quorum_recovery.RecoveryDirectory(self.config).require_space,
        )

    async def replace_engine(
        self,
        state: State,
        change: Callable[[SealFileContents, SealKey, StartedEngine], Awaitable[Changed]],
        report: ReportProgress,
        require_space: Callable[[], None],
    ) -> None:
        """Pause the manager, replace its storage engine by calling `change`, and resume.

        The manager is in `state` during the pause. `change` returns `(engine to use, error or
        None)`. The error is raised after the manager has resumed.

        `require_space` checks the free disk space beforehand. It runs again after a failure, so
        that a full disk gets a clear error message.
        """
        await asyncio.to_thread(require_space)
        started = self.life.engine()
        report("stopping the listeners")
        contents, seal_key = await self.life.pause(state)
        try:
            following, failure = await change(contents, seal_key, started)
            report("opening the store")
            # After a failed recovery there is still no quorum, so this must not wait for one.
            wait = failure is None or state is State.MIGRATING
            await self.life.resume(contents, seal_key, following, wait=wait)
        except BaseException as error:
            self.life.give_up(error)
            raise
        if failure is not None:
            # Each engine fails in its own way if something else has filled the disk meanwhile.
            await asyncio.to_thread(require_space)
            raise explain_lost_engine(failure)


def explain_lost_engine[E: Exception](failure: E) -> E | Unavailable:
    """Return the error to report after a copy of the store has failed, and was discarded.

    The usual advice of these errors is about other managers and request ids. A copy has neither.
    """
    if isinstance(failure, NoQuorum | OutcomeUnknown):
        return Unavailable(
            "the storage engine stopped responding before the work was done; check `strongroom "
            "status --admin-socket`, then run the same command again"
        )
    return failure
