"""Runs clusters of this checkout and of the previous release, and compares their measurements."""

import contextlib
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from bench import idle
from bench.installed import prepare_scripts
from bench.rows import Row, format_with_unit
from bench.testbed import QUICK, Testbed, start_testbed
from tests.harness.release.releases import NEW, PREVIOUS

RELEASES: Final = (NEW, PREVIOUS)
Sample = Callable[[], float]
"""A function that runs an operation once, and returns its measured cost."""


@dataclass(frozen=True, slots=True)
class Extent:
    """The durations and repeat counts for a comparison with the previous release."""

    idle_s: float
    """How long idle disk writes are measured. With 0, that measurement is skipped."""
    checks_s: float
    """The duration of each sample in the benchmark of health checks."""
    rotations: int
    """The number of rotations that age a cluster. The young reference cluster gets a tenth."""
    turns: int


SHORT: Final = Extent(idle_s=0, checks_s=2, rotations=200, turns=2)
FULL: Final = Extent(idle_s=2 * idle.PERIOD_S, checks_s=10, rotations=10_000, turns=15)


@contextlib.contextmanager
def start_testbeds(engine: str) -> Iterator[list[Testbed]]:
    """Yield two running clusters: first of this checkout, then of the previous release.

    Each has three managers on etcd, or one manager on SQLite.
    """
    managers = 3 if engine == "etcd" else 1
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(start_testbed(QUICK, managers, engine, prepare_scripts(release)))
            for release in RELEASES
        ]


def take_turns(samples: Sequence[Sample], turns: int) -> list[list[float]]:
    """Call each function `turns` times, in alternating order; return each function's results."""
    taken: dict[Sample, list[float]] = {sample: [] for sample in samples}
    for turn in range(turns):
        for sample in samples if turn % 2 else reversed(samples):
            taken[sample].append(sample())
    return list(taken.values())


def compute_ratios(dividends: Sequence[float], divisors: Sequence[float]) -> list[float]:
    """Divide each item of `dividends` by the corresponding item of `divisors`."""
    return [dividend / divisor for dividend, divisor in zip(dividends, divisors, strict=True)]


def compare(name: str, unit: str, costs: Sequence[Sequence[float]], remark: str = "") -> Row:
    """Return a row with the ratio of this checkout's costs to the previous release's.

    `costs` has the samples of both, in that order. The row's note gives both medians.
    """
    ours, theirs = costs
    now, then = (format_with_unit(statistics.median(side), unit) for side in costs)
    note = "; ".join(filter(None, [now, f"{PREVIOUS}: {then}", remark]))
    return Row.of(name, "ratio", compute_ratios(ours, theirs), note=note)
