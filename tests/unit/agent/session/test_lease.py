"""A secret file's lease counts from when the agent sent its latest successful lease request."""

import math

import pytest

from strongroom.agent.session.lease import Grant, Lease
from strongroom.cluster.protocol.wire import FileSpec

LINK, OTHER = 1, 2


def build_file(lease_s: float | None = None, *, wipe: bool = True) -> FileSpec:
    return FileSpec("f", "id", "f", 1, None, None, 0o440, wipe, lease_s)


NODE, SHORT, LONG, KEPT = build_file(), build_file(30.0), build_file(3600.0), build_file(wipe=False)


def grant_lease(lease: Lease, sent_s: float, lease_s: float = 60.0) -> Lease:
    assert lease.grant(LINK, lease.ask(LINK, sent_s), lease_s) == Grant(sent_s, lease_s)
    return lease


@pytest.mark.parametrize(
    ("spec", "until_s"), [(NODE, 160.0), (SHORT, 130.0), (LONG, 3700.0), (KEPT, math.inf)]
)
def test_each_file_expires_after_its_own_lease_duration(spec: FileSpec, until_s: float) -> None:
    lease = grant_lease(Lease(None), 100.0)
    assert lease.covers(spec, min(until_s, 1e9) - 0.001)
    assert lease.covers(spec, until_s) is (spec is KEPT)


def test_files_that_need_a_lease_are_withheld_until_a_manager_grants_the_lease() -> None:
    lease = Lease(None)
    lease.ask(LINK, 0.0)
    assert [lease.covers(spec, 0.0) for spec in (NODE, SHORT, LONG, KEPT)] == [
        False, False, False, True,
    ]  # fmt: skip


def test_lease_restored_after_restart_keeps_original_start_time() -> None:
    lease = Lease(Grant(100.0, 60.0))
    assert [lease.covers(spec, 145.0) for spec in (NODE, SHORT, LONG)] == [True, False, True]


def test_lease_duration_is_counted_from_the_request_even_if_the_reply_is_late() -> None:
    lease = Lease(None)
    number = lease.ask(LINK, 100.0)
    assert lease.grant(LINK, number, 60.0) is not None  # at 159, say
    assert not lease.covers(SHORT, 159.0)
    assert not lease.covers(NODE, 160.0)


def test_late_reply_to_a_superseded_lease_request_is_ignored() -> None:
    lease = Lease(None)
    old = lease.ask(OTHER, 90.0)
    grant_lease(lease, 100.0)
    assert lease.grant(OTHER, old, 1e6) is None
    assert not lease.covers(NODE, 160.0)


def test_lease_grant_is_ignored_if_repeated_or_received_on_the_wrong_connection() -> None:
    lease = Lease(None)
    number = lease.ask(LINK, 100.0)
    assert lease.grant(OTHER, number, 60.0) is None
    assert lease.grant(LINK, number, 60.0) is not None
    assert lease.grant(LINK, number, 1e6) is None
    assert not lease.covers(NODE, 160.0)


@pytest.mark.parametrize("lease_s", [0.0, -5.0, math.nan])
def test_lease_granted_with_zero_negative_or_nan_duration_counts_as_expired(lease_s: float):
    lease = Lease(None)
    lease.grant(LINK, lease.ask(LINK, 100.0), lease_s)
    assert not lease.covers(NODE, 100.0)


def test_file_with_nan_lease_duration_counts_as_expired() -> None:
    assert not grant_lease(Lease(None), 100.0).covers(build_file(math.nan), 100.0)


@pytest.mark.parametrize(("lease_s", "search_at_s"), [(30, 14), (60, 40)])
def test_lease_request_times_out_early_enough_to_try_other_managers(lease_s, search_at_s):
    lease = Lease(None)
    lease.ask(1, lease_s / 3)
    assert not lease.is_response_overdue(1, lease_s, search_at_s - 0.1)
    assert lease.is_response_overdue(1, lease_s, search_at_s)


@pytest.mark.parametrize(("spec", "lease_s", "least_s"), [(NODE, 60.0, 40.0), (SHORT, 30.0, 20.0)])
def test_file_survives_as_much_of_an_outage_as_the_manual_says(
    spec: FileSpec, lease_s: float, least_s: float
) -> None:
    """In the worst case, the outage begins just when a renewal is due."""
    lease = grant_lease(Lease(None), 0.0)
    outage_s = next(now_s for now_s in range(60) if lease.is_due(LINK, lease_s, now_s))
    assert lease.covers(spec, outage_s + least_s - 0.001)
    assert not lease.covers(spec, outage_s + least_s)
