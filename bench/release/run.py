"""Compares the performance of this checkout with the previous release.

    python -m bench.release.run [--full] [NAME ...]

Prints a Markdown table and writes `build/bench/release.json`. Times depend on the processor; the
ratio of two clusters on one machine hardly does. The idle clusters idle while the other rows run.
"""

import argparse
import contextlib
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from bench import idle, targets
from bench.published import ROOT
from bench.release import paths
from bench.release.age import measure_ageing
from bench.release.checks import measure_health_checks
from bench.release.sides import FULL, SHORT, Extent, compare, start_testbeds
from bench.rows import Row, as_report, print_progress, save_rows
from bench.testbed import Testbed, exit_cleanly_on_signals

LATEST: Final = ROOT / "build" / "bench" / "release.json"
IDLE: Final = "idle"
IDLE_ROWS: Final = {"sqlite": targets.IDLE_ON_SQLITE, "etcd": targets.IDLE_ON_ETCD}
ACTIVE: Final[dict[str, Callable[[Extent], Iterable[Row]]]] = {
    "memory": paths.measure_memory,
    "age": measure_ageing,
    "checks": measure_health_checks,
    "list": paths.measure_listing,
    "get": paths.measure_get,
    "read": paths.measure_reads,
    "creates": paths.measure_creates,
    "rotation": paths.measure_rotation,
    "failover": paths.measure_failover,
}
"""The benchmarks that cause load, by name. Those most sensitive to other work come last."""
NAMES: Final = (IDLE, *ACTIVE)


def measure(names: Sequence[str], extent: Extent) -> Iterator[Row]:
    """Run the benchmarks in `names`, and yield their result rows."""
    with contextlib.ExitStack() as stack:
        engines = IDLE_ROWS if IDLE in names and extent.idle_s else ()
        if IDLE in names and not engines:
            yield from map(Row.too_short, IDLE_ROWS.values())
        idling = {engine: stack.enter_context(start_testbeds(engine)) for engine in engines}
        pids = [
            pid
            for sides in idling.values()
            for testbed in sides
            for pid in _list_manager_pids(testbed)
        ]
        writes = stack.enter_context(idle.IdleWrites(pids, extent.idle_s))
        for name, measurement in ACTIVE.items():
            if name in names:
                yield from measurement(extent)
        for engine, sides in idling.items():
            daily_mb = [
                [writes.wait_for_max_daily_mb(_list_manager_pids(testbed))] for testbed in sides
            ]
            if daily_mb[-1] == [0]:
                yield Row.missing(IDLE_ROWS[engine], "set TMPDIR to a directory on a disk")
            else:
                yield compare(IDLE_ROWS[engine], idle.UNIT, daily_mb)


def _list_manager_pids(testbed: Testbed) -> list[int]:
    return [manager.pid for manager in testbed.cluster.managers]


def main(arguments: list[str]) -> int:
    """Run the chosen measurements."""
    parser = argparse.ArgumentParser(
        prog="make bench-release", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("--full", action="store_true", help="use the sizes of the targets")
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(NAMES)}")
    options = parser.parse_args(arguments)
    if unknown := set(options.names) - set(NAMES):
        parser.error(f"no such measurement: {min(unknown)}; there are {', '.join(NAMES)}")
    extent = FULL if options.full else SHORT
    rows: list[Row] = []
    for row in measure(options.names or NAMES, extent):
        rows.append(row)
        print_progress(row)
        save_rows(rows, LATEST)  # so that an interrupted run keeps its results
    sys.stdout.write(as_report(rows) + "\n")
    return 0


if __name__ == "__main__":
    exit_cleanly_on_signals()
    sys.exit(main(sys.argv[1:]))
