"""Explains slow test writes for `strongroom status`, by measuring this manager's own disk."""

import asyncio
import os
import tempfile
from collections import deque
from pathlib import Path
from typing import Final

from strongroom.cluster.host.system import Clock

TESTS: Final = 3
"""How many test writes in a row must be slow to be reported; an election delays only one."""
SLOW_WRITE_S: Final = 0.5
SLOW_SYNC_S: Final = 0.2


class SlowWrites:
    """Tracks the durations of the last test writes, and explains them if they are slow."""

    def __init__(self, manager: str, directory: Path, clock: Clock) -> None:
        self.finding = ""
        """The message that explains slow writes; empty while writes are fast."""
        self._manager = manager
        self._directory = directory
        self._clock = clock
        self._writes_s = deque([0.0], TESTS)
        self._syncs_s = deque([0.0], TESTS)

    async def note(self, took_s: float, *, is_written: bool) -> None:
        """Record a test write, and measure the disk if it was slow."""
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
        """Return how long one sync takes; 0 if the disk refuses, which is another finding."""
        try:
            with tempfile.TemporaryFile(dir=self._directory, buffering=0) as file:
                file.write(b"\0")
                began_s = self._clock.monotonic_s()
                os.fdatasync(file)
                return self._clock.monotonic_s() - began_s
        except OSError:
            return 0.0
