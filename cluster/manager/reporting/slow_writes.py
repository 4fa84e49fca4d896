"""Detects slow writes to the store, and checks whether this manager's disk is the cause.

The timings come from the manager's periodic test writes. `strongroom status` shows the result.
"""

import asyncio
import os
import tempfile
from collections import deque
from pathlib import Path
from typing import Final

from strongroom.cluster.host.system import Clock

TESTS: Final = 3
"""The number of consecutive slow test writes after which the store is reported as slow.

A leader election delays only a single write, so it does not cause a report.
"""
SLOW_WRITE_S: Final = 0.5
SLOW_SYNC_S: Final = 0.2


class SlowWrites:
    """Tracks how long the latest test writes to the store took, and diagnoses slowness."""

    def __init__(self, manager: str, directory: Path, clock: Clock) -> None:
        self.finding = ""
        """The message that explains slow writes; empty while writes are fast."""
        self._manager = manager
        self._directory = directory
        self._clock = clock
        self._writes_s = deque([0.0], TESTS)
        self._syncs_s = deque([0.0], TESTS)

    async def note(self, took_s: float, *, is_written: bool) -> None:
        """Record that a test write took `took_s` seconds, and update `self.finding`.

        `is_written` says whether the write succeeded. After a slow write, a sync of the local disk
        is timed too, to show whether that disk is the cause.
        """
        is_slow = took_s >= SLOW_WRITE_S
        self._writes_s.append(took_s if is_written else 0.0)
        self._syncs_s.append(await asyncio.to_thread(self._measure_sync) if is_slow else 0.0)
        self.finding = self._explain()

    def _explain(self) -> str:
        if (sync_s := min(self._syncs_s)) >= SLOW_SYNC_S:
            return (
                f"manager {self._manager} has a slow disk: a sync takes {sync_s * 1000:.0f} ms, "
                "which delays every change; reduce the disk's load, or move the data directory to "
                "a faster disk"
            )
        if (write_s := min(self._writes_s)) >= SLOW_WRITE_S:
            return (
                f"each write takes {write_s:.1f} s or more: a manager has a slow disk, a slow "
                "network or too much load; run `strongroom doctor` on each manager"
            )
        return ""

    def _measure_sync(self) -> float:
        """Return how many seconds one `fdatasync` call takes on this manager's disk.

        Returns 0 after an OSError, because disk errors are reported elsewhere.
        """
        try:
            with tempfile.TemporaryFile(dir=self._directory, buffering=0) as file:
                file.write(b"\0")
                began_s = self._clock.monotonic_s()
                os.fdatasync(file)
                return self._clock.monotonic_s() - began_s
        except OSError:
            return 0.0
