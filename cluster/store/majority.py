"""Notices when this manager is cut off from the majority, so that it refuses work at once.

Without a majority, etcd does not refuse a request, but never responds. Every write would time out
with an unknown outcome, and agents would stay connected to a manager that has no updates for them.
So `MajorityWatch` asks the majority to confirm a read every second. It records the result in
`Majority`, which the store checks before each write.

The manager counts as cut off after 10 s without a confirmed read. But if its etcd still has a
leader, the cause may be just a slow disk, so the limit is 30 s. A single confirmed read makes the
manager count as connected again.

If the manager's own etcd is frozen, the other managers probably still work. The limit is then 6 s,
and pending writes end too, so that their clients repeat them at another manager.

Time is measured by counting timer ticks, not by reading a clock. A process that was stalled has
attempted no reads, and so must not conclude that it was cut off.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

import structlog

from strongroom.cluster.engine.interface import ReplicatedEngine
from strongroom.cluster.protocol.errors import ClusterError, NoQuorum, OutcomeUnknown

log = structlog.get_logger(__name__)

TICK_S: Final = 1.0
CUT_OFF_S: Final = 10.0
"""A manager counts as cut off after this many seconds without a response from the majority.

This short limit applies only once etcd has had no leader for `LEADERLESS_S` seconds.
"""
LEADERLESS_S: Final = 5.0
CUT_OFF_WITH_LEADER_S: Final = 30.0
"""The longer limit that replaces `CUT_OFF_S` while the manager's etcd still has a leader."""
SILENT_S: Final = 6.0
"""The limit if etcd does not even list its members, for which it needs no other member."""
EXPECTED_S: Final = 5.0
"""How long a write that skipped the barrier waits for a silent majority: as long as a barrier."""
RETRY_S: Final = 0.1


class Majority:
    """Whether this manager can reach a majority of the managers; updated by `MajorityWatch`."""

    def __init__(self) -> None:
        self._reached = asyncio.Event()
        self._reached.set()
        self._lost = asyncio.Event()
        self._blocks: set[asyncio.Timeout] = set()
        self._expecting: set[asyncio.Timeout] = set()
        self.is_in_doubt = False
        """Whether the majority's confirmation is overdue, which is known long before `is_lost`."""

    @property
    def is_lost(self) -> bool:
        """Whether this manager is cut off from the majority."""
        return self._lost.is_set()

    def record(self, *, is_lost: bool) -> None:
        """Set whether this manager is cut off from the majority.

        If it is, every running `async with self.required()` block is interrupted.
        """
        if not is_lost:
            self._lost.clear()
            self._reached.set()
            return
        if not self.is_lost:
            log.warning("store.majority_lost")
        self._lost.set()
        self._reached.clear()
        _interrupt(self._blocks)

    def check(self) -> None:
        """Raise NoQuorum if this manager is cut off from the majority."""
        if self.is_lost:
            raise NoQuorum

    def record_unconfirmed(self, unconfirmed_s: float) -> None:
        """Set for how long the majority has confirmed no read."""
        self.is_in_doubt = unconfirmed_s > TICK_S
        if unconfirmed_s >= EXPECTED_S:
            _interrupt(self._expecting)

    def required(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Interrupt the `async with` block with NoQuorum if this manager loses the majority."""
        self.check()
        return _interruptible(self._blocks, NoQuorum)

    def expected(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Interrupt a write with OutcomeUnknown if the majority is silent for `EXPECTED_S`."""
        return _interruptible(self._expecting, OutcomeUnknown)

    async def wait_until_lost(self) -> None:
        """Wait until this manager is cut off from the majority."""
        await self._lost.wait()

    async def wait_until_reached(self) -> None:
        """Wait until this manager reaches a majority."""
        await self._reached.wait()


@contextlib.asynccontextmanager
async def _interruptible(
    blocks: set[asyncio.Timeout], error: type[ClusterError]
) -> AsyncIterator[None]:
    """Add the `async with` block to `blocks`, and raise `error` if it is interrupted."""
    # A timeout without a deadline. `_interrupt` gives it one in the past, which cancels the block.
    block = asyncio.timeout(None)
    try:
        async with block:
            blocks.add(block)
            yield
    except TimeoutError:
        if block.expired():
            raise error from None
        raise
    finally:
        blocks.discard(block)


def _interrupt(blocks: set[asyncio.Timeout]) -> None:
    while blocks:
        blocks.pop().reschedule(0)


class MajorityWatch:
    """Checks periodically whether a majority of managers responds, and updates a `Majority`.

    `on_silence` is called every second while the local engine has been silent for `SILENT_S`.
    """

    def __init__(
        self, engine: ReplicatedEngine, majority: Majority, on_silence: Callable[[], None]
    ) -> None:
        self._engine = engine
        self._majority = majority
        self._on_silence = on_silence
        self._silent_s = 0.0
        self._unconfirmed_s = 0.0
        self._leaderless_s = 0.0

    async def run(self) -> None:
        """Check periodically whether a majority of managers responds, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._probe_reads())
            group.create_task(self._probe_leader())
            while True:
                await asyncio.sleep(TICK_S)
                self._tick()

    def _tick(self) -> None:
        self._unconfirmed_s += TICK_S
        self._leaderless_s += TICK_S
        self._silent_s += TICK_S
        self._majority.record_unconfirmed(self._unconfirmed_s)
        if self._silent_s >= SILENT_S:
            self._on_silence()
        limit_s = CUT_OFF_S if self._leaderless_s >= LEADERLESS_S else CUT_OFF_WITH_LEADER_S
        if self._unconfirmed_s >= limit_s:
            self._majority.record(is_lost=True)

    async def _probe_reads(self) -> None:
        while True:
            try:
                await self._engine.barrier()
            except ClusterError:
                await asyncio.sleep(RETRY_S)
                continue
            self._unconfirmed_s = self._leaderless_s = self._silent_s = 0.0
            self._majority.record_unconfirmed(0.0)
            if self._majority.is_lost:
                log.info("store.majority_reached")
                self._majority.record(is_lost=False)
            await asyncio.sleep(TICK_S)

    async def _probe_leader(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            if self._unconfirmed_s > TICK_S:
                with contextlib.suppress(ClusterError):
                    if await self._may_have_leader():
                        self._leaderless_s = 0.0
                    self._silent_s = 0.0

    async def _may_have_leader(self) -> bool:
        """Return False if etcd says that it has no leader. Raises ClusterError if it is silent."""
        try:
            return bool((await self._engine.status()).leader)
        except ClusterError:
            # Since etcd 3.6, `Status` waits for a lock that a commit holds until the disk has
            # synced. `MemberList` needs no disk, so a response means that only the disk is slow.
            await self._engine.membership.members()
            return True
