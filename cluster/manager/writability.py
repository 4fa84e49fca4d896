"""Checks every few seconds whether this manager can write to the store.

Reads still work on a full disk, so the check makes a small test write. It then waits for the view
to catch up, as a delivery of a secret would.

Frequent writes would wear out flash storage such as an SD card. A manager that is idle and shows no
sign of trouble therefore skips most test writes.

After a failed check, the manager immediately reports that it is not ready. It gives up the duties
only after several seconds of failure, so that a brief delay does not move them.
"""

import asyncio
import math
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import structlog

from strongroom.cluster.engine import interface
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.reporting.slow_writes import SLOW_WRITE_S, SlowWrites
from strongroom.cluster.manager.storage.space_estimates import is_nearly_full
from strongroom.cluster.protocol.errors import ClusterError, StorageFull
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.sealed_store import SealedStore

log = structlog.get_logger(__name__)

WRITE_TEST_S: Final = 3.0
"""The interval between checks that the store is writable.

If etcd has no leader, a check also gives up after this long.
"""
IDLE_WRITE_S: Final = 120.0
"""The interval between test writes to the store while the manager is idle."""
TESTS_PER_FILLER: Final = 2.4
"""The number of skipped test writes that one unit of padding ("filler") makes up for.

An idle manager writes rarely, so it pads its writes. Otherwise old ciphertext would linger in
etcd's log, because only new data push it out.
"""
SLOW_TEST_S: Final = 15.0
"""The timeout of a test write to the store while the storage engine has a leader."""
GIVE_UP_S: Final = 8.0
"""How long writes must keep failing before this manager gives up the duties.

A leader election can make one test write time out. This limit is long enough to tolerate that.
"""
NO_QUORUM: Final = "the record cannot be written: no quorum"
FULL: Final = "the record cannot be written: the engine is full"
DISK_FULL: Final = "the record cannot be written: this manager's disk is full; free space in {}"
BEHIND: Final = "the record cannot be written: this manager does not see what it wrote"
ALARM: Final = "the record cannot be written: the engine raised an alarm"
FAULTY: Final = "the record cannot be written: the engine refuses"
_NO_SPACE: Final = ("NOSPACE", "no space")
"""Substrings of a storage engine's alarm that mean that the engine is out of space."""


@dataclass(slots=True)
class Writability:
    """Tests periodically whether this manager can write, and holds the last result."""

    engine: interface.Engine
    store: SealedStore
    manager_id: ManagerId
    clock: Clock
    entropy: Entropy
    directory: Path
    """The directory with the engine's files."""
    reason: str = ""
    """The reason why writes to the store fail, or empty if they succeed."""
    is_disk_full: bool = False
    """Whether writes fail because this manager's own disk is full."""
    _has_other_alarm: bool = False
    """Whether the last test met an alarm of the engine that is not about space."""
    _last_success_s: float = field(init=False)
    _key: bytes = field(init=False)
    _write_due_s: float = -math.inf
    _moment: int = 0
    """The store's transaction counter, `store.moment()`, at the last test write.

    If the counter has not changed since then, the manager is idle.
    """
    _left_out: int = 0
    """The number of test writes skipped since a test write was last sent to the store."""

    def __post_init__(self) -> None:
        self._last_success_s = self.clock.monotonic_s()
        self._key = self.store.stream_key(f"writable/{self.manager_id}", 0)

    async def run(self, slow_writes: SlowWrites) -> None:
        """Check periodically whether the store is writable, until cancelled."""
        while True:
            began_s = self.clock.monotonic_s()
            await self.check_once()
            await slow_writes.note(self.clock.monotonic_s() - began_s, is_written=not self.reason)
            await asyncio.sleep(WRITE_TEST_S)

    async def check_once(self) -> None:
        """Check once whether the store is writable, and log the result if it changed."""
        began_s = self.clock.monotonic_s()
        self._has_other_alarm = False
        reason = await self._run_test()
        # etcd ends on a full disk, which looks like a lost quorum.
        self.is_disk_full = (
            bool(reason)
            and not self._has_other_alarm
            and await asyncio.to_thread(is_nearly_full, self.directory)
        )
        if self.is_disk_full:
            reason = DISK_FULL.format(self.directory)
        before, self.reason = self.reason, reason
        if not self.reason:
            self._last_success_s = self.clock.monotonic_s()
        if self.reason or self.clock.monotonic_s() - began_s >= SLOW_WRITE_S:
            self._write_due_s = -math.inf
        if self.reason != before:
            event = log.warning if self.reason else log.info
            event("store.writability", writable=not self.reason, reason=self.reason)

    def is_lost(self) -> bool:
        """Return whether writes have failed for so long that the duties should be given up."""
        return bool(self.reason) and self.clock.monotonic_s() - self._last_success_s >= GIVE_UP_S

    async def _run_test(self) -> str:
        test = asyncio.create_task(self._write(), name="write-test")
        try:
            while True:
                await asyncio.wait([test], timeout=WRITE_TEST_S)
                if test.done():
                    return test.result()
                if not (await self._has_leader() or test.done()):
                    return NO_QUORUM
        finally:
            test.cancel()

    async def _has_leader(self) -> bool:
        try:
            async with asyncio.timeout(WRITE_TEST_S):
                status = await self.engine.status()
        except TimeoutError, ClusterError:
            return False
        return bool(status.leader) or status.kind == "sqlite"

    async def _write(self) -> str:
        reason = NO_QUORUM
        try:
            async with asyncio.timeout(SLOW_TEST_S):
                status = await self.engine.status()
                if status.alarms:
                    self._has_other_alarm = not _is_full(status.alarms)
                    return ALARM if self._has_other_alarm else FULL
                if await self._is_idle_and_healthy():
                    self._left_out += 1
                    return ""
                self._write_due_s = self.clock.monotonic_s() + IDLE_WRITE_S
                self._moment = self.store.moment()
                outcome = await self.engine.transact(
                    self.entropy.token(interface.REQUEST_ID_SIZE),
                    self._take_filler(),
                    (interface.Put(self._key, b"\0"),),
                )
                if not isinstance(outcome, interface.Committed):
                    return NO_QUORUM
                await self.store.majority.wait_until_reached()  # its probe may end a moment later
                reason = BEHIND
                await self.store.barrier()
        except StorageFull:
            return FULL
        except TimeoutError:
            return reason
        except ClusterError as error:
            return reason if error.retryable else FAULTY
        return ""

    def _take_filler(self) -> list[interface.Absent]:
        """Return padding that makes up for the test writes that an idle manager has skipped.

        Old ciphertext stays in etcd's log until new data push it out, and the padding supplies such
        data. It takes the form of dummy transaction conditions, which use no space in the database.
        """
        count, self._left_out = math.ceil(self._left_out / TESTS_PER_FILLER), 0
        return [interface.Absent(self._key.ljust(interface.MAX_KEY_BYTES, b"\0"))] * min(
            count, interface.MAX_OPERATIONS - 1
        )

    async def _is_idle_and_healthy(self) -> bool:
        """Return whether the test write can be skipped because the manager is idle and healthy."""
        if self.clock.monotonic_s() >= self._write_due_s or self.store.moment() != self._moment:
            return False
        try:
            async with asyncio.timeout(SLOW_WRITE_S):
                await self.store.barrier()
                return await asyncio.to_thread(_has_room, self.directory)
        except TimeoutError, ClusterError, OSError:
            return False  # the write finds the reason


def _has_room(directory: Path) -> bool:
    # After an error, a file system may have become read-only.
    return os.access(directory, os.W_OK) and not is_nearly_full(directory)


def _is_full(alarms: tuple[str, ...]) -> bool:
    return any(words in alarm for alarm in alarms for words in _NO_SPACE)
