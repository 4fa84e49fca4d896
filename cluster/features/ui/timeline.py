"""Lays out the chart that shows when each version of a secret was primary.

All positions are percentages of the chart's width. This module does no I/O.
"""

import math
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Final, NamedTuple

from strongroom.cluster.protocol.api.timeline import PrimaryPeriod

BARS: Final = 12
"""The maximum number of bars in the timeline of a secret's versions. Older bars are omitted."""
NARROWEST: Final = 0.4
MOST_TICKS: Final = 6
_MINUTE, _HOUR, _DAY = 60, 3600, 86_400
_STEPS_S: Final = (
    *(1, 2, 5, 15, 30),
    *(count * _MINUTE for count in (1, 2, 5, 15, 30)),
    *(count * _HOUR for count in (1, 2, 6, 12)),
    *(count * _DAY for count in (1, 2, 7, 14, 30, 90, 180, 365)),
)


class Bar(NamedTuple):
    """A bar in a secret's timeline, covering one period in which a version was primary."""

    version: int | None
    """The version number, or None if it is not known."""
    since: str
    until: str | None
    """The end of the period, or None if it lasts until now."""
    x: float
    width: float


class Tick(NamedTuple):
    """A labelled mark on the time axis of a secret's timeline."""

    x: float
    text: str


class Timeline(NamedTuple):
    """A chart of when each version of a secret was primary. The oldest bar comes first."""

    bars: list[Bar]
    ticks: list[Tick]

    @property
    def rows(self) -> list[int | None]:
        """The version numbers that label the chart's rows, highest first.

        If the version is unknown for some period, the last row is None.
        """
        return sorted({bar.version for bar in self.bars}, key=lambda version: -(version or 0))


def timeline(periods: Sequence[PrimaryPeriod], now: datetime) -> Timeline:
    """Lay out a secret's timeline chart, with one bar for each of the last `BARS` periods."""
    visible = periods[-BARS:]
    if not visible:
        return Timeline([], [])
    starts_s = [datetime.fromisoformat(period["since"]).timestamp() for period in visible]
    # To the minute, so that a page that updates itself is the same most of the time.
    end = now.replace(second=0, microsecond=0) + timedelta(minutes=1)
    first_s = min(starts_s)
    end_s = max(end.timestamp(), max(starts_s) + 1)  # the manager's clock may be ahead

    def percent(at_s: float) -> float:
        return round(100 * (at_s - first_s) / (end_s - first_s), 1)

    edges = pairwise(map(percent, (*starts_s, end_s)))
    ends = [*(period["since"] for period in visible[1:]), None]
    bars = [
        Bar(period["version"], period["since"], until, x, max(NARROWEST, round(after - x, 1)))
        for period, until, (x, after) in zip(visible, ends, edges, strict=True)
    ]
    return Timeline(bars, [Tick(percent(at_s), text) for at_s, text in _ticks(first_s, end_s)])


def _ticks(first_s: float, end_s: float) -> list[tuple[int, str]]:
    """Return (Unix time, label) for evenly spaced axis ticks from `first_s` to `end_s`."""
    least_s = math.ceil((end_s - first_s) / MOST_TICKS)
    step_s = next((step for step in _STEPS_S if step >= least_s), least_s)
    form = "%H:%M:%S" if step_s < _MINUTE else "%H:%M" if step_s < 6 * _HOUR else "%m-%d %H:%M"
    form = form if step_s < _DAY else "%Y-%m-%d"
    moments = range(math.ceil(first_s / step_s) * step_s, math.ceil(end_s), step_s)
    return [(at_s, datetime.fromtimestamp(at_s, UTC).strftime(form)) for at_s in moments]
