"""Measures running clusters: a Markdown table, `build/bench/latest.json` and `latest.md`.

    python -m bench.run [--full] [--publish] [NAME ...]

Needs root, as agents do. Figures hold for this machine and its load, which each row names. On the
page each measurement has a section, so one can be published without the others.
"""

import argparse
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.backups import backups
from bench.bulk import bulk
from bench.commands import commands
from bench.deliveries import deliveries
from bench.dev import dev
from bench.distances import as_table as distances_table
from bench.distances import distances, measured
from bench.elections import elections
from bench.envelopes import envelopes
from bench.fleets import by_agents, fleet
from bench.floors import floors
from bench.frozen import frozen
from bench.groups import groups
from bench.growth import by_secrets, by_services
from bench.imports import imports
from bench.maximums import maximums
from bench.memory import memory
from bench.pages import pages
from bench.published import publish
from bench.requests import requests
from bench.rows import Row, announce, as_report, save
from bench.stage import FULL, QUICK, Size, Stage, end_in_order, stage
from bench.starts import starts

LATEST: Final = Path(__file__).parents[1] / "build" / "bench" / "latest.json"
TOGETHER: Final[dict[str, Callable[[Stage], Iterable[Row]]]] = {
    "floors": floors,
    "commands": commands,
    "memory": memory,
    "deliveries": deliveries,
    "requests": requests,
    "elections": elections,
}
"""Measured one after the other on one cluster of three managers."""
APART: Final[dict[str, Callable[[Stage], Iterable[Row]]]] = {
    "maximums": maximums,
    "import": imports,
    "frozen": frozen,
}
"""Each on three managers of its own, which it fills or disturbs."""
ALONE: Final[dict[str, Callable[[Size], Iterable[Row]]]] = {
    "secrets": by_secrets,
    "services": by_services,
    "start": starts,
    "dev": dev,
    "backups": backups,
    "envelopes": lambda _: envelopes(),
    "pages": pages,
    "fleet": fleet,
    "agents": by_agents,
    "groups": groups,
    "bulk": bulk,
}
"""Each makes what it needs."""
NAMES: Final = (*TOGETHER, *APART, *ALONE)
QUICKLY: Final = (*TOGETHER, "dev", "envelopes", "fleet")


def measure(names: Sequence[str], size: Size) -> Iterator[tuple[str, Iterable[Row]]]:
    """Yield each measurement named with its rows, which come as they are done."""
    together = [name for name in TOGETHER if name in names]
    if together:
        with stage(size) as shared:
            for name in together:
                yield name, TOGETHER[name](shared)
    for name in APART:
        if name in names:
            with stage(size) as own:
                yield name, APART[name](own)
    for name in ALONE:
        if name in names:
            yield name, ALONE[name](size)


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
    asked = parser.parse_args(arguments)
    unknown = [name for name in asked.names if name not in NAMES]
    if unknown:
        parser.error(f"no such measurement: {unknown[0]}; there are {', '.join(NAMES)}")
    names = asked.names or (NAMES if asked.full else QUICKLY)
    rows: list[Row] = []
    for name, found in measure(names, FULL if asked.full else QUICK):
        before = len(rows)
        for row in found:
            rows.append(row)
            save(rows, LATEST)  # a run that is ended leaves what it measured
            announce(row)
        if asked.publish:
            publish(name, rows[before:])
    sys.stdout.write(f"{as_report(rows)}\n\n{distances_table(distances(measured(rows)))}\n")
    return 0


if __name__ == "__main__":
    end_in_order()
    sys.exit(main(sys.argv[1:]))
