"""Lets a manager wait until its view is up to date, before it makes a decision.

A view lags behind the storage engine, and stops changing if the manager is cut off. Such a manager
could send a secret to a node that another manager has just removed. A *barrier* prevents this. The
manager asks the majority for the current revision, which includes every write acknowledged so far,
and waits until its view has reached that revision.

The request to the majority is expensive, so there are two optimisations:

- Concurrent callers share one request, called a *round*. A caller never joins a round that is
  already running, because that round may miss the latest writes.
- This manager's own transaction can replace a round (see `OwnCommits`). Its revision includes every
  write that was acknowledged before it was sent. So once it is committed, it serves the callers
  that began before it was sent.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.engine.interface import REQUEST_ID_SIZE, Committed, Engine, Put
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import NoQuorum, StoreRolledBack, Unavailable
from strongroom.cluster.store.view import ALL_KINDS, View

BARRIER_S: Final = 10.0
GRACE_S: Final = 0.05
"""How long a barrier waits for the view to catch up before it sends a dummy write.

The view usually catches up within a millisecond.
"""
REST_S: Final = 0.001
"""The pause between consecutive barrier requests, so that more callers can share a request.

Each request puts load on the engines of all managers. A caller that arrives while no request runs
does not wait.
"""
FRESH_S: Final = 1.0
"""For how many seconds after it was sent a transaction can serve as a barrier.

A manager can stall, for example during an election. The limit makes it ask the majority again
afterwards, instead of deciding from old data.
"""


@dataclass(frozen=True, slots=True)
class InFlight:
    """Facts noted when this manager sent a transaction to the storage engine.

    `number` is 1 for the first transaction sent, 2 for the second, and so on.
    """

    number: int
    at_s: float
    """When the transaction was sent, on the clock that keeps running during suspend."""
    seen: int
    """The revision of the view when the transaction was sent."""


class OwnCommits:
    """Tracks this manager's last committed transaction, whose revision can serve as a barrier.

    A caller reads the counter `sent` when it begins its work. Any transaction with a higher number
    was sent later.
    """

    def __init__(self, view: View, clock: Clock) -> None:
        self._view = view
        self._clock = clock
        self.sent = 0
        """Number of transactions sent so far."""
        self._last = InFlight(0, 0.0, 0)
        self._revision = 0

    def note_sending(self) -> InFlight:
        """Record that a transaction is sent now."""
        self.sent += 1
        return InFlight(self.sent, self._clock.boottime_s(), self._view.revision)

    def note_committed(self, sending: InFlight, revision: int) -> None:
        """Record that the transaction `sending` was committed at `revision`.

        A commit always creates a new revision. If the view had reached `revision` before the send,
        the engine must have gone back in time, and StoreRolledBack is raised.
        """
        if revision <= sending.seen:
            raise report_rollback(self._view)
        if sending.number > self._last.number:
            self._last, self._revision = sending, revision

    def find_commit_since(self, moment: int) -> tuple[InFlight, int] | None:
        """Return a committed transaction that can serve as a barrier, and its revision.

        `moment` is the value of the counter `sent` when the caller began. The transaction must have
        been sent after that, and within the last `FRESH_S` seconds. Returns None if there is none.
        """
        is_proof = self._last.number > moment and self.is_fresh(self._last)
        return (self._last, self._revision) if is_proof else None

    def is_fresh(self, sending: InFlight) -> bool:
        """Return whether a transaction was sent less than `FRESH_S` seconds ago."""
        return self._clock.boottime_s() - sending.at_s < FRESH_S


def report_rollback(view: View) -> StoreRolledBack:
    """Report that the engine's revision went backwards, and return the error to raise.

    This happens if the engine's data is replaced by an older copy. Without the report, the manager
    would wait silently for revisions that the engine has not reached.
    """
    view.report_fault(ALL_KINDS, "the engine's revision went back")
    return StoreRolledBack()


class Barrier:
    """Waits until a manager's view is up to date; concurrent callers share one engine request."""

    def __init__(
        self, engine: Engine, view: View, commits: OwnCommits, tick_key: bytes, entropy: Entropy
    ) -> None:
        self._engine = engine
        self._view = view
        self._commits = commits
        self._tick_key = tick_key
        self._entropy = entropy
        self._running: asyncio.Task[int] | None = None
        self._next: asyncio.Task[int] | None = None

    async def wait(self, moment: int | None = None) -> int:
        """Wait until the view includes every write that was acknowledged before this call.

        To wait only for the writes before some earlier point, read `OwnCommits.sent` at that point.
        Pass the value as `moment`. This can save a request to the other managers.

        Returns a revision that the view has reached. Raises NoQuorum without a majority, and
        Unavailable if the view does not catch up in time.
        """
        if moment is not None and (proof := self._commits.find_commit_since(moment)) is not None:
            sending, revision = proof
            await self._view.wait_for(revision, BARRIER_S)
            # Waiting for the view may have taken longer than `FRESH_S`.
            if self._commits.is_fresh(sending):
                return revision
        if self._next is None:
            self._next = asyncio.create_task(self._run_round(self._running), name="store-barrier")
            self._next.add_done_callback(_retrieve_error)
        # Other callers that share the round still need it if this one is cancelled. With
        # `asyncio.shield`, the round's later failure would be logged with a traceback.
        shared = self._next
        await asyncio.wait((shared,))
        return shared.result()

    async def tick(self) -> int:
        """Commit a dummy write that changes no record, and return its revision.

        The write sets an engine key that all managers watch, so all views advance to that revision.
        Raises NoQuorum if the commit is not confirmed.
        """
        tick = await self._engine.transact(
            self._entropy.token(REQUEST_ID_SIZE), (), (Put(self._tick_key, b"\0"),)
        )
        if not isinstance(tick, Committed):
            raise NoQuorum
        return tick.revision

    async def close(self) -> None:
        """Cancel the running barrier request and the queued barrier request, if any."""
        rounds = [task for task in (self._running, self._next) if task is not None]
        for task in rounds:
            task.cancel()
        await asyncio.gather(*rounds, return_exceptions=True)

    async def _run_round(self, before: asyncio.Task[int] | None) -> int:
        """Fetch the engine's current revision, wait until the view reaches it, and return it.

        `before` is the task of the previous barrier request, which must finish first.
        """
        if before is not None and not before.done():
            await asyncio.wait([before])  # ends by its own timeout
            await asyncio.sleep(REST_S)
        # Whoever calls from here on needs another round.
        self._running, self._next = self._next, None
        try:
            async with asyncio.timeout(BARRIER_S):
                seen = self._view.revision
                revision = await self._engine.barrier()
                if revision < seen:
                    raise report_rollback(self._view)
                await self._wait_for_view(revision)
        except TimeoutError:
            raise NoQuorum from None
        return revision

    async def _wait_for_view(self, revision: int) -> None:
        """Wait until the view has reached `revision`, sending a dummy write if necessary.

        The view advances only when an engine key that it watches changes. Some writes, such as the
        election for a duty, create a revision without changing any watched key. The dummy write
        moves the view past such a revision.
        """
        try:
            await self._view.wait_for(revision, GRACE_S)
        except Unavailable:
            await self._view.wait_for(await self.tick(), BARRIER_S)


def _retrieve_error(task: asyncio.Task[int]) -> None:
    """Mark the exception of `task` as retrieved, so that asyncio does not log it.

    This matters when all callers that awaited the task were cancelled.
    """
    if not task.cancelled():
        task.exception()
