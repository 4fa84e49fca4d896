"""Tests the bars and the axis of the chart that shows a secret's versions over time."""

from datetime import UTC, datetime, timedelta

import pytest

from strongroom.cluster.features.ui.timeline import MOST_TICKS, timeline
from tests.unit.features.ui.canned import format_hour

START = datetime(2026, 1, 1, 1, tzinfo=UTC)
PERIOD = {"since": format_hour(1), "version": 2}


def test_timeline_draws_one_bar_per_period_above_the_time_axis() -> None:
    now = START + timedelta(hours=5, minutes=59, seconds=30)
    (first, second), ticks = timeline([PERIOD, {"since": format_hour(4), "version": 1}], now)
    assert first.x == 0
    assert first.width == 50
    assert second.x == 50
    assert second.width == 50
    assert ticks[::3] == [(0, "01:00"), (50, "04:00")]
    assert timeline([], now) == ([], [])
    many = [{**PERIOD, "version": number} for number in range(30)]
    assert [bar.version for bar in timeline(many, now).bars] == [*range(18, 30)]


@pytest.mark.parametrize("age_s", [-600, 0, 200, 4_000, 90_000, 3e6, 9e7, 9e8])
def test_axis_ticks_are_distinct_and_limited_for_any_time_span(age_s: float) -> None:
    ticks = timeline([PERIOD], START + timedelta(seconds=age_s)).ticks
    assert 1 <= len({tick.text for tick in ticks}) == len(ticks) <= MOST_TICKS
    assert all(0 <= tick.x <= 100 for tick in ticks)
