"""Measures how much idle servers write to their disks."""

import re
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Self

from strongroom.cluster.control.duties.placement import HEARTBEAT_PERIOD
from tests.harness.host.processes import list_children

PERIOD_S: Final = HEARTBEAT_PERIOD.total_seconds()
"""The cluster's heartbeat period. Measure for a multiple of it, to count heartbeats fairly."""
PAUSE_BEFORE_S: Final = 20.0
"""The wait before measuring, so that writes caused by a start or by requests are not counted."""
DAY_S: Final = 86_400
UNIT: Final = "MB a day"


class IdleWrites:
    """Measures in the background how much each process and its children write in `window_s`."""

    def __init__(self, pids: Iterable[int], window_s: float) -> None:
        self._pids = list(pids)
        self._window_s = window_s
        self._daily_mb: dict[int, float] = {}
        self._cancelled = threading.Event()
        self._thread = threading.Thread(target=self._count)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._cancelled.set()
        self._thread.join()

    def wait_for_max_daily_mb(self, pids: Iterable[int]) -> float:
        """Wait for the measurement; return the highest write rate among `pids`, in MB per day."""
        self._thread.join()
        return max(self._daily_mb[pid] for pid in pids)

    def _count(self) -> None:
        self._cancelled.wait(min(PAUSE_BEFORE_S, self._window_s))
        before, started = {pid: _read_written_bytes(pid) for pid in self._pids}, time.monotonic()
        self._cancelled.wait(self._window_s)
        days = (time.monotonic() - started) / DAY_S
        self._daily_mb = {
            pid: (_read_written_bytes(pid) - before[pid]) / 1e6 / days for pid in before
        }


def _read_written_bytes(pid: int) -> int:
    """Return the bytes that a process and its children have caused to be sent to a disk.

    Unlike `wchar`, this counts whole pages and no sockets. Source: proc_pid_io(5).
    """
    counters = "".join(
        Path(f"/proc/{process}/io").read_text() for process in (pid, *list_children(pid))
    )
    return sum(map(int, re.findall(r"^write_bytes: (\d+)", counters, re.MULTILINE)))
