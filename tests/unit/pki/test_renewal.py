"""Tests when certificates are renewed, and how long a node with an expired one may reconnect."""

from datetime import UTC, datetime, timedelta

import pytest

from strongroom.cluster.pki.renewal import may_return, renew_at, return_deadline

START = datetime(2026, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)


@pytest.mark.parametrize(("draw", "hours"), [(0.0, 12.0), (0.5, 15.6), (1.0, 19.2)])
def test_certificate_is_renewed_between_50_and_80_percent_of_its_lifetime(
    draw: float, hours: float
):
    assert renew_at(START, START + DAY, draw) == START + timedelta(hours=hours)


def test_grace_period_lasts_seven_days_from_certificate_expiry() -> None:
    assert may_return(START, [], START + 7 * DAY)
    assert not may_return(START, [], START + 7 * DAY + timedelta(seconds=1))


def test_rejoin_grace_period_starts_after_an_outage_if_the_certificate_expired_during_it() -> None:
    """A node may rejoin only for a limited time after its certificate expires. If that time ran
    while the whole cluster was switched off for weeks, no node could reconnect without an
    operator's help.
    """
    outage = (START - DAY, START + 21 * DAY)
    assert return_deadline(START, [outage]) == START + 28 * DAY
    assert may_return(START, [outage], START + 22 * DAY)
    assert not may_return(START, [], START + 22 * DAY)


@pytest.mark.parametrize(
    "outage",
    [(START - 9 * DAY, START - DAY), (START + DAY, START + 30 * DAY)],
    ids=["before", "after"],
)
def test_outage_does_not_extend_the_grace_period_unless_the_certificate_expired_during_it(
    outage: tuple[datetime, datetime],
) -> None:
    assert return_deadline(START, [outage]) == START + 7 * DAY


def test_grace_period_is_configurable() -> None:
    assert not may_return(START, [], START + DAY, grace=timedelta(hours=1))
