"""Pure functions that compute a certificate's renewal time and its grace period after expiry.

Source: ADR 0007.
"""

from collections.abc import Iterable
from datetime import datetime, timedelta

EARLIEST, LATEST = 0.5, 0.8
"""The fractions of a certificate's lifetime between which it is renewed.

That is late enough to keep renewals rare, and early enough to survive an outage.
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
    """Return the last time at which a node may still renew its expired certificate.

    `outages` lists the (start, end) periods in which the cluster could not renew certificates, as
    recorded when a manager is unlocked. If the certificate expired during an outage, the `grace`
    period starts when that outage ended.
    """
    ends = [end for start, end in outages if start <= expired_at <= end]
    return max([expired_at, *ends]) + grace


def may_return(
    expired_at: datetime,
    outage_windows: Iterable[tuple[datetime, datetime]],
    now: datetime,
    grace: timedelta = RETURN_GRACE,
) -> bool:
    """Return whether a node's expired certificate is still in its renewal grace period at `now`.

    The calling code must also check that the node is active, and that the certificate is one of the
    node's two most recent certificates.
    """
    return now <= return_deadline(expired_at, outage_windows, grace)
