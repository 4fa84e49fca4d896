"""Pure functions that compute a certificate's renewal time and its grace period after expiry.

Source: ADR 0007.
"""

from collections.abc import Iterable
from datetime import datetime, timedelta

EARLIEST, LATEST = 0.5, 0.8
"""The earliest and latest time to renew a certificate, as fractions of its lifetime.

Renewing earlier would mean more renewals. Renewing later would risk expiry during an outage.
"""

RETURN_GRACE = timedelta(days=7)


def renew_at(not_before: datetime, not_after: datetime, draw: float) -> datetime:
    """Return when to renew a certificate: after 50 to 80 % of its lifetime.

    `draw`, a random number from 0 to 1, selects the point in that range. This keeps nodes that
    joined together from all renewing at the same time.
    """
    share = EARLIEST + (LATEST - EARLIEST) * min(max(draw, 0.0), 1.0)
    return not_before + (not_after - not_before) * share


def return_deadline(
    expired_at: datetime,
    outages: Iterable[tuple[datetime, datetime]],
    grace: timedelta = RETURN_GRACE,
) -> datetime:
    """Return the deadline for a node to come back and renew its expired certificate.

    The grace period normally starts when the certificate expires. If the cluster was down at that
    time, it starts when the outage ended. `outages` holds the `(start, end)` pairs that managers
    record when they are unlocked.
    """
    ends = [end for start, end in outages if start <= expired_at <= end]
    return max([expired_at, *ends]) + grace


def may_return(
    expired_at: datetime,
    outage_windows: Iterable[tuple[datetime, datetime]],
    now: datetime,
    grace: timedelta = RETURN_GRACE,
) -> bool:
    """Return whether a node with an expired certificate has come back in time to renew it.

    `outage_windows` lists when the cluster was down, which can delay the start of the grace period.

    Only the time is checked. The caller must check that the node is active, and that the
    certificate is one of its latest two.
    """
    return now <= return_deadline(expired_at, outage_windows, grace)
