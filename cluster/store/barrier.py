"""Lets a manager make sure that its view is up to date, before a decision that depends on that.

A view follows the engine with a delay, and on a manager that is cut off it stands still. Such a
manager could send a secret to a node that another manager has just removed. A *barrier* prevents
that. It asks the majority for the current revision, which includes every write that was
acknowledged anywhere before, and waits until the view shows that revision.

Asking is expensive, so there are two savings:

- Callers share one question, a *round*. Those that arrive during a round wait for the next one,
  because a round that started before their call proves nothing to them.
- A transaction of this manager that was sent after the caller began serves as well as a round. The
  engine orders all transactions, so its revision is higher than that of any write that was
  acknowledged before it was sent. So a caller that has just committed needs no round
  (`OwnCommits`).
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
"""How long to wait for the watch to deliver the revision; it usually takes a millisecond."""
REST_S: Final = 0.001
"""The pause between two barrier requests, so that more callers can share the second.

Each request puts load on the engines of all managers. A caller that arrives while no request runs
does not wait.
"""
FRESH_S: Final = 1.0
"""How long after it was sent a transaction can serve as a barrier. A manager that was suspended, or
delayed by an election, must ask the majority again instead of deciding from old state."""


@dataclass(frozen=True, slots=True)
class InFlight:
    """What was known about a transaction when it was sent."""

    number: int
    at_s: float
    """When the transaction was sent, on the clock that keeps running during suspend."""
    seen: int
    """The revision of the view when the transaction was sent."""


class OwnCommits:
    """The last committed transaction of this manager, which can serve as a barrier.

    Transactions are numbered as they are sent: a number above the count at the start of a call was
    sent after that call began.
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
        """Record the revision at which a transaction was committed.

        Raises StoreRolledBack if the view had shown that revision before: the engine has gone back.
        """
        if revision <= sending.seen:
            raise report_rollback(self._view)
        if sending.number > self._last.number:
            self._last, self._revision = sending, revision

    def find_commit_since(self, moment: int) -> tuple[InFlight, int] | None:
        """Return a transaction sent after `moment` and within `FRESH_S`, and its revision."""
        is_proof = self._last.number > moment and self.is_fresh(self._last)
        return (self._last, self._revision) if is_proof else None

    def is_fresh(self, sending: InFlight) -> bool:
        """Return whether a transaction was sent within `FRESH_S`."""
        return self._clock.boottime_s() - sending.at_s < FRESH_S


def report_rollback(view: View) -> StoreRolledBack:
    """Report an engine that was restored from an older copy, and return the error to raise.

    Without this, the manager would wait silently for revisions that do not exist yet.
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
        """Wait until the view is up to date, and return a revision that it then includes.

        `moment` is the value of `OwnCommits.sent` when the caller began; by default, now. Raises
        NoQuorum without a majority, and Unavailable if the view lags.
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
        # Shielded: other callers that share the round still need it if this one is cancelled.
        return await asyncio.shield(self._next)

    async def tick(self) -> int:
        """Commit a write that changes no record, and return its revision. Raises NoQuorum.

        It writes one of the store's keys, so every watch delivers it.
        """
        tick = await self._engine.transact(
            self._entropy.token(REQUEST_ID_SIZE), (), (Put(self._tick_key, b"\0"),)
        )
        if not isinstance(tick, Committed):
            raise NoQuorum
        return tick.revision

    async def close(self) -> None:
        """Cancel all rounds."""
        rounds = [task for task in (self._running, self._next) if task is not None]
        for task in rounds:
            task.cancel()
        await asyncio.gather(*rounds, return_exceptions=True)

    async def _run_round(self, before: asyncio.Task[int] | None) -> int:
        """Ask the engine for its revision and wait for the view, after the round `before`."""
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
        """Wait until the view shows a revision.

        The watch does not deliver a revision that changed none of our keys (a duty was taken, a
        request id expired), but it does deliver a later write of our own.
        """
        try:
            await self._view.wait_for(revision, GRACE_S)
        except Unavailable:
            await self._view.wait_for(await self.tick(), BARRIER_S)


def _retrieve_error(task: asyncio.Task[int]) -> None:
    """Retrieve a round's error: asyncio would log it if all callers were cancelled."""
    if not task.cancelled():
        task.exception()
