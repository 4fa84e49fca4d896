"""This checkout beside the last release, turn by turn: whether a path has become slower.

Times depend on the processor, and so do the ratios to a peer that polls. The ratio of two clusters
on one machine does not.
"""

import statistics
import time
from collections.abc import Callable, Iterator
from typing import Final

from tests.bench import targets
from tests.bench.commands import LISTED, enrolled, fill, listed
from tests.bench.deliveries import delivered
from tests.bench.load import Target, generating
from tests.bench.rows import Row
from tests.bench.stage import Size, Stage, creation, stage
from tests.release.releases import V2

ROTATIONS: Final = 15
LISTS: Final = 3
"""A sample is the median of so many."""
TURNS_EACH_ROUND: Final = 3

Sample = Callable[[int], float]
"""Takes the number of a turn, does the work, and returns the milliseconds of one request."""


def beside_release(size: Size) -> Iterator[Row]:
    """Measure each path on both clusters."""
    if not V2.scripts.exists():
        yield Row.missing(f"release {V2}", "`make test-release` installs it")
        return
    with stage(size) as now, stage(size, scripts=V2.scripts) as then:
        # The list comes first, because it would have the secrets that are created later.
        for name, work in (
            (targets.LIST_SPEED, _listing),
            (targets.ROTATE_SPEED, _rotating),
            (targets.CREATE_SPEED, _creating_alone),
            (targets.CREATE_MANY_SPEED, _creating_together),
        ):
            yield _compare(name, work(now), work(then), size.rounds * TURNS_EACH_ROUND)


def _compare(name: str, now: Sample, then: Sample, turns: int) -> Row:
    """Return the ratios of the turns; who begins alternates, and the first turn is left out."""
    taken: dict[Sample, list[float]] = {now: [], then: []}
    for turn in range(turns + 1):
        for side in (now, then) if turn % 2 else (then, now):
            taken[side].append(side(turn))
    ours, theirs = taken[now][1:], taken[then][1:]
    ratios = [before / after for before, after in zip(theirs, ours, strict=True)]
    note = f"{statistics.median(ours):.3g} ms each; {V2}: {statistics.median(theirs):.3g} ms"
    return Row.of(name, "times", ratios, note=note)


def _listing(own: Stage) -> Sample:
    fill(own, LISTED)
    shell = enrolled(own)

    def once() -> float:
        started = time.perf_counter()
        listed(shell)
        return (time.perf_counter() - started) * 1_000

    return lambda _: statistics.median(once() for _ in range(LISTS))


def _rotating(own: Stage) -> Sample:
    return lambda _: statistics.median(one.readable for one in delivered(own, ROTATIONS))


def _creating_alone(own: Stage) -> Sample:
    leader = Target.with_credential([own.cluster.leader().api], own.operator)
    return _creating(leader, 1, max(own.size.creates // 50, 50))


def _creating_together(own: Stage) -> Sample:
    return _creating(own.target(), 64, max(own.size.creates // 5, 500))


def _creating(target: Target, callers: int, count: int) -> Sample:
    def sample(turn: int) -> float:
        asked = creation(f"by-{callers}-in-{turn}")
        with generating(target, asked, callers, processes=min(callers, 2)) as generator:
            return 1_000 / generator.round(count).rate

    return sample
