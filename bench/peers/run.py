"""Compares Strongroom with OpenBao and Docker Swarm, which take turns at the same operations.

    python -m bench.peers.run [--full] [--publish] [SECTION ...] [--only PEER ...]

Prints a Markdown table and writes `build/bench/latest.json`. A ratio counts, an absolute time does
not: the sides share the machine with each other, and run all through the comparison.
"""

import argparse
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import Final

from bench.peers import at_rest, local_reads, programs
from bench.peers.openbao import start_default_openbao, start_openbao
from bench.peers.sides import AHEAD_OF, Amount, CannotRun, Side, Work
from bench.peers.strongroom import start_strongroom
from bench.peers.swarm import start_swarm
from bench.published import BESIDE_PEERS, publish
from bench.rows import Row, as_report, save_rows
from bench.run import LATEST
from bench.testbed import QUICK, exit_cleanly_on_signals

PEERS: Final[dict[str, Callable[[], AbstractContextManager[Side]]]] = {
    "openbao": start_openbao,
    "openbao-default": start_default_openbao,
    "swarm": start_swarm,
}

REPEATED: Final = tuple(work for work in Work if work not in {Work.LIST, Work.LOSE_LEADER})
ROTATIONS: Final = 5
"""The number of rotations whose median makes one sample."""
SLOW_FAILOVERS_S: Final = 25.0
MIN_FAILOVERS: Final = 3
"""A system gets no more than this many failovers once they took `SLOW_FAILOVERS_S` in total."""
Samples = dict[tuple[Work, str], list[float]]


def main(arguments: list[str]) -> int:
    """Run the chosen comparisons, print the report, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="make bench-peers", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("--full", action="store_true", help="repeat more")
    parser.add_argument("--publish", action="store_true", help="write the page of benchmarks")
    parser.add_argument("--only", nargs="*", choices=PEERS, default=list(PEERS), metavar="PEER")
    parser.add_argument(
        "sections", nargs="*", metavar="SECTION", help=f"of {', '.join(BESIDE_PEERS)}"
    )
    options = parser.parse_args(arguments)
    if unknown := set(options.sections) - set(BESIDE_PEERS):
        parser.error(f"no such section: {min(unknown)}; there are {', '.join(BESIDE_PEERS)}")
    if options.publish and set(options.only) != set(PEERS):
        parser.error("--publish replaces the rows of all peers; leave out --only")
    sections = options.sections or BESIDE_PEERS
    if options.publish and "rest" in sections and not options.full:
        parser.error("--publish of the section rest needs --full, which measures the idle writes")
    measure = {
        "peers": lambda: _compare_operations(options.only, full=options.full),
        "socket": lambda: (
            _compare_local_reads(full=options.full) if "openbao" in options.only else []
        ),
        "programs": lambda: (
            _compare_commands(full=options.full) if "openbao" in options.only else []
        ),
        "rest": lambda: _compare_idle_systems(options.only, full=options.full),
    }
    rows: list[Row] = []
    for section in sections:
        found = measure[section]()
        rows += found
        save_rows(rows, LATEST)
        if options.publish:
            publish(section, found)
    sys.stdout.write(as_report(rows) + "\n")
    return 0


def _compare_operations(names: Sequence[str], *, full: bool) -> list[Row]:
    amount, rounds, losses = (Amount(1_000, 3_000), 5, 7) if full else (Amount(300, 600), 2, 1)
    with ExitStack() as stack:
        ours = stack.enter_context(start_strongroom(QUICK))
        peers, missing = _start_peers(stack, PEERS, names)
        sides = [ours, *peers]
        return [*build_rows(sides, compare(sides, amount, rounds, losses)), *missing]


def _compare_idle_systems(names: Sequence[str], *, full: bool) -> list[Row]:
    with ExitStack() as stack:
        ours, on_sqlite = stack.enter_context(at_rest.start_small_clusters())
        peers, missing = _start_peers(stack, at_rest.PEERS, names)
        return [*at_rest.measure_idle_systems(ours, on_sqlite, peers, full=full), *missing]


def _start_peers(
    stack: ExitStack,
    peers: Mapping[str, Callable[[], AbstractContextManager[Side]]],
    names: Sequence[str],
) -> tuple[list[Side], list[Row]]:
    """Start the systems in `names`; return those that started, and "not run" rows for the rest."""
    sides, missing = [], []
    for name in (name for name in peers if name in names):
        started = time.monotonic()
        try:
            sides.append(stack.enter_context(peers[name]()))
            sys.stderr.write(f"{name} runs, after {time.monotonic() - started:.0f} s\n")
        except CannotRun as error:
            missing.append(Row.missing(name, str(error)))
    return sides, missing


def _compare_local_reads(*, full: bool) -> list[Row]:
    """Benchmark secret reads over a unix socket, or return a row that says why this cannot run."""
    try:
        return local_reads.compare_local_reads(full=full)
    except CannotRun as error:
        return [Row.missing("read on the local socket", str(error))]


def _compare_commands(*, full: bool) -> list[Row]:
    try:
        return programs.compare_commands(full=full)
    except CannotRun as error:
        return [Row.missing("the agent's commands", str(error))]


def compare(sides: Sequence[Side], amount: Amount, rounds: int, losses: int) -> Samples:
    """Benchmark every operation on each system in `sides`, varying which system goes first."""
    samples: Samples = defaultdict(list)
    # Time the listing first, because secrets that are created later would lengthen the list.
    turns = [(Work.LIST, turn) for turn in range(rounds)]
    turns += [(work, turn) for turn in range(rounds) for work in REPEATED]
    turns += [(Work.LOSE_LEADER, turn) for turn in range(losses)]
    for work, turn in turns:
        for at in range(len(sides)):
            side = sides[(at + turn) % len(sides)]
            before = samples[work, side.name]
            if work is Work.LOSE_LEADER and _has_enough_failovers(before):
                continue
            started = time.monotonic()
            found = _take_sample(side, work, amount)
            if found is not None:
                before.append(found)
                taken = time.monotonic() - started
                sys.stderr.write(f"{work}: {side.name} {found:.4g}, after {taken:.1f} s\n")
    return samples


def _has_enough_failovers(seconds: Sequence[float]) -> bool:
    return len(seconds) >= MIN_FAILOVERS and sum(seconds) >= SLOW_FAILOVERS_S


def _take_sample(side: Side, work: Work, amount: Amount) -> float | None:
    times = ROTATIONS if work is Work.ROTATE else 1
    found = [
        value for value in (side.sample(work, amount) for _ in range(times)) if value is not None
    ]
    return statistics.median(found) if found else None


def build_rows(sides: Sequence[Side], samples: Samples) -> list[Row]:
    """Return a row for each system and operation, and Strongroom's ratio to each other system."""
    rows = []
    ours, *peers = sides
    for work in Work:
        unit = "1/s" if work.is_rate else "ms" if work is Work.LIST else "s"
        for side in sides:
            if found := samples[work, side.name]:
                note = side.notes.get(work, "")
                rows.append(Row.of(f"{work}: {side.name}", unit, found, note=note))
        own = samples[work, ours.name]
        for peer in peers:
            if theirs := samples[work, peer.name]:
                ahead = [
                    mine / other if work.is_rate else other / mine
                    for mine, other in zip(own, theirs, strict=False)
                ]
                rows.append(Row.of(f"{work}{AHEAD_OF}{peer.name}", "times", ahead))
    return rows


if __name__ == "__main__":
    exit_cleanly_on_signals()
    sys.exit(main(sys.argv[1:]))
