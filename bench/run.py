"""Runs benchmarks on real clusters, prints a table, and saves the results in `build/bench`.

    python -m bench.run [--full] [--publish] [NAME ...]

Needs root, as agents do. Figures hold for this machine and its load, which each row names. On the
page each measurement has a section, so one can be published without the others.
"""

import argparse
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.backups import measure_backups
from bench.bulk import measure_bulk_placement
from bench.commands import measure_commands
from bench.deliveries import measure_deliveries
from bench.dev import measure_dev
from bench.distances import as_table as distances_table
from bench.distances import compute_distances, extract_values
from bench.elections import measure_failovers
from bench.envelopes import measure_envelopes
from bench.fleets import measure_fleet, measure_growth_by_agents
from bench.floors import measure_floors
from bench.frozen import measure_frozen_etcd
from bench.groups import measure_staged_rotations
from bench.growth import (
    measure_growth_by_files,
    measure_growth_by_secrets,
    measure_growth_by_services,
)
from bench.imports import measure_imports
from bench.maximums import measure_maximums
from bench.memory import measure_memory
from bench.pages import measure_pages
from bench.published import publish
from bench.reports import measure_reports
from bench.requests import measure_requests
from bench.rows import Row, as_report, print_progress, save_rows
from bench.slow_disk import measure_slow_disk
from bench.starts import measure_starts
from bench.testbed import FULL, QUICK, Size, Testbed, exit_cleanly_on_signals, start_testbed
from bench.whole_store import measure_whole_store

LATEST: Final = Path(__file__).parents[1] / "build" / "bench" / "latest.json"
ON_SHARED_CLUSTER: Final[dict[str, Callable[[Testbed], Iterable[Row]]]] = {
    "floors": measure_floors,
    "commands": measure_commands,
    "memory": measure_memory,
    "deliveries": measure_deliveries,
    "requests": measure_requests,
    "elections": measure_failovers,
}
"""The benchmarks that run one after another on a shared cluster of three managers."""
ON_FRESH_CLUSTER: Final[dict[str, Callable[[Testbed], Iterable[Row]]]] = {
    "maximums": measure_maximums,
    "import": measure_imports,
    "whole-store": measure_whole_store,
    "frozen": measure_frozen_etcd,
}
"""The benchmarks that each get a new cluster, because they fill or disturb it."""
STANDALONE: Final[dict[str, Callable[[Size], Iterable[Row]]]] = {
    "secrets": measure_growth_by_secrets,
    "services": measure_growth_by_services,
    "files": measure_growth_by_files,
    "start": measure_starts,
    "dev": measure_dev,
    "backups": measure_backups,
    "slow-disk": measure_slow_disk,
    "envelopes": lambda _: measure_envelopes(),
    "pages": measure_pages,
    "reports": measure_reports,
    "fleet": measure_fleet,
    "agents": measure_growth_by_agents,
    "groups": measure_staged_rotations,
    "bulk": measure_bulk_placement,
}
"""The benchmarks that start their own cluster, or need none."""
NAMES: Final = (*ON_SHARED_CLUSTER, *ON_FRESH_CLUSTER, *STANDALONE)
DEFAULT_NAMES: Final = (*ON_SHARED_CLUSTER, "dev", "envelopes", "fleet")


def measure(names: Sequence[str], size: Size) -> Iterator[tuple[str, Iterable[Row]]]:
    """Run the benchmarks in `names`, and yield (name, rows). The rows may be produced lazily."""
    together = [name for name in ON_SHARED_CLUSTER if name in names]
    if together:
        with start_testbed(size) as shared:
            for name in together:
                yield name, ON_SHARED_CLUSTER[name](shared)
    for name in ON_FRESH_CLUSTER:
        if name in names:
            with start_testbed(size) as testbed:
                yield name, ON_FRESH_CLUSTER[name](testbed)
    for name in STANDALONE:
        if name in names:
            yield name, STANDALONE[name](size)


def main(arguments: list[str]) -> int:
    """Run the chosen measurements."""
    parser = argparse.ArgumentParser(prog="make bench", description=__doc__.partition("\n")[0])
    parser.add_argument("--full", action="store_true", help="repeat more, and measure everything")
    parser.add_argument(
        "--publish",
        action="store_true",
        help="write the sections of what was measured into the page of benchmarks",
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(NAMES)}")
    options = parser.parse_args(arguments)
    unknown = [name for name in options.names if name not in NAMES]
    if unknown:
        parser.error(f"no such measurement: {unknown[0]}; there are {', '.join(NAMES)}")
    names = options.names or (NAMES if options.full else DEFAULT_NAMES)
    rows: list[Row] = []
    for name, found in measure(names, FULL if options.full else QUICK):
        before = len(rows)
        for row in found:
            rows.append(row)
            save_rows(rows, LATEST)  # so that an interrupted run keeps its results
            print_progress(row)
        if options.publish:
            publish(name, rows[before:])
    sys.stdout.write(
        f"{as_report(rows)}\n\n{distances_table(compute_distances(extract_values(rows)))}\n"
    )
    return 0


if __name__ == "__main__":
    exit_cleanly_on_signals()
    sys.exit(main(sys.argv[1:]))
