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


def test_node_may_rejoin_for_seven_days_after_its_certificate_expires() -> None:
    assert may_return(START, [], START + 7 * DAY)
    assert not may_return(START, [], START + 7 * DAY + timedelta(seconds=1))


def test_node_gets_more_time_to_rejoin_if_its_certificate_expired_during_a_cluster_outage() -> None:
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
def test_node_gets_no_more_time_to_rejoin_if_its_certificate_expired_outside_an_outage(
    outage: tuple[datetime, datetime],
) -> None:
    assert return_deadline(START, [outage]) == START + 7 * DAY


def test_time_limit_for_rejoining_with_an_expired_certificate_is_configurable() -> None:
    assert not may_return(START, [], START + DAY, grace=timedelta(hours=1))
