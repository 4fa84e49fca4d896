"""Measures how much a slow disk lengthens a restore, a migration and a quorum recovery.

For the slow disk, strace counts and delays the syncs of the manager and its etcd. The run on the
fast disk is not traced, so the cost of tracing counts against the result.
"""

import time
from collections.abc import Iterator
from typing import Final

from bench.rows import Row
from bench.targets import COPY_SLOWDOWN, COPY_SYNCS
from bench.testbed import Size
from tests.harness.clusters.store_copies import OPERATIONS, PreparedCopy, prepare_copy

LINKS: Final = 10_000
SYNC_MS: Final = 50


def measure_slow_disk(_size: Size) -> Iterator[Row]:
    """Run each command that copies the store on a fast and on a slow disk, and compare them."""
    for operation in OPERATIONS:
        with prepare_copy(operation, LINKS) as copy:
            copy.reset()
            fast_s = _time_command(copy)
            count_syncs = copy.trace_syncs(SYNC_MS)
            copy.reset()
            before = count_syncs()
            slow_s = _time_command(copy)
            syncs = count_syncs() - before
        note = f"{slow_s:.1f} s and {fast_s:.1f} s"
        yield Row.of(COPY_SLOWDOWN.format(operation), "ratio", [slow_s / fast_s], note=note)
        yield Row.of(COPY_SYNCS.format(operation), "count", [syncs])


def _time_command(copy: PreparedCopy) -> float:
    started = time.perf_counter()
    command = copy.shell.start(*copy.words, *copy.here)
    assert command.child is not None
    assert command.child.wait() == 0, command.text()
    return time.perf_counter() - started
