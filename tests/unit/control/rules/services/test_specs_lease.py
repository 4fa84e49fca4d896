"""Tests the validation of the lease after which a disconnected node wipes a secret's file."""

import math

import pytest

from strongroom.cluster.control.rules.services.specs import MAX_LEASE_S, MIN_LEASE_S, checked_lease
from strongroom.cluster.protocol.errors import InvalidReference
from strongroom.cluster.store.records.services import LeaseLoss


@pytest.mark.parametrize("lease_s", [None, MIN_LEASE_S, 300.0, MAX_LEASE_S])
def test_lease_within_its_limits_is_accepted(lease_s: float | None) -> None:
    assert checked_lease("db", LeaseLoss.WIPE, lease_s) == lease_s


@pytest.mark.parametrize("lease_s", [29.9, MAX_LEASE_S + 1, 0.0, -60.0, math.inf, math.nan])
def test_lease_outside_its_limits_is_refused(lease_s: float) -> None:
    with pytest.raises(InvalidReference, match="30 s to 24 h"):
        checked_lease("db", LeaseLoss.WIPE, lease_s)


def test_lease_duration_is_refused_unless_the_file_is_set_to_be_wiped_on_lease_loss() -> None:
    assert checked_lease("db", LeaseLoss.KEEP, None) is None
    with pytest.raises(InvalidReference, match="add on-lease-loss=wipe, or omit the lease"):
        checked_lease("db", LeaseLoss.KEEP, 60.0)
