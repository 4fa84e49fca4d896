"""The two sides of a comparison: this checkout and release 0.4.0, in that order."""

import contextlib
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from bench import idle
from bench.installed import scripts_of
from bench.rows import Row, with_unit
from bench.stage import QUICK, Stage, stage
from tests.harness.release.releases import NEW, V4

EARLIER: Final = V4
RELEASES: Final = (NEW, EARLIER)

Sample = Callable[[], float]
"""Does some work once, and returns its cost."""


@dataclass(frozen=True, slots=True)
class Extent:
    """How much is asked of the rows."""

    idle_s: float
    """0: idle writes are left out."""
    checks_s: float
    """Of one of three samples."""
    rotations: int
    """That make a cluster old; a young one has a tenth of them."""
    turns: int


SHORT: Final = Extent(idle_s=0, checks_s=2, rotations=200, turns=2)
FULL: Final = Extent(idle_s=2 * idle.PERIOD_S, checks_s=10, rotations=10_000, turns=15)


@contextlib.contextmanager
def stages(engine: str) -> Iterator[list[Stage]]:
    """Give a cluster of each side: three managers with etcd, or one on SQLite."""
    managers = 3 if engine == "etcd" else 1
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(stage(QUICK, managers, engine, scripts_of(release)))
            for release in RELEASES
        ]


def take_turns(samples: Sequence[Sample], turns: int) -> list[list[float]]:
    """Return the costs of each; the order is reversed in every other turn."""
    taken: dict[Sample, list[float]] = {sample: [] for sample in samples}
    for turn in range(turns):
        for sample in samples if turn % 2 else reversed(samples):
            taken[sample].append(sample())
    return list(taken.values())


def ratios(dividends: Sequence[float], divisors: Sequence[float]) -> list[float]:
    """Return the ratio of each turn."""
    return [dividend / divisor for dividend, divisor in zip(dividends, divisors, strict=True)]


def compare(name: str, unit: str, costs: Sequence[Sequence[float]], remark: str = "") -> Row:
    """Return the row of this checkout's costs over the release's; its note has both medians."""
    ours, theirs = costs
    now, then = (with_unit(statistics.median(side), unit) for side in costs)
    note = "; ".join(filter(None, [now, f"{EARLIER}: {then}", remark]))
    return Row.of(name, "ratio", ratios(ours, theirs), note=note)
