"""When to renew a certificate, and until when an expired node may return. Pure.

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
    """Return when to renew: at 50 to 80 % of the life, selected by the random `draw` in [0, 1].

    So nodes that joined at the same time do not renew at the same time.
    """
    share = EARLIEST + (LATEST - EARLIEST) * min(max(draw, 0.0), 1.0)
    return not_before + (not_after - not_before) * share


def return_deadline(
    expired_at: datetime,
    outages: Iterable[tuple[datetime, datetime]],
    grace: timedelta = RETURN_GRACE,
) -> datetime:
    """Return until when a node with an expired certificate may return with its old key.

    `outages` are the (start, end) times during which the cluster could not renew certificates, as
    recorded at unlock. If the certificate expired in one, the grace starts at the end of it.
    """
    ends = [end for start, end in outages if start <= expired_at <= end]
    return max([expired_at, *ends]) + grace


def may_return(
    expired_at: datetime,
    outage_windows: Iterable[tuple[datetime, datetime]],
    now: datetime,
    grace: timedelta = RETURN_GRACE,
) -> bool:
    """Return whether an expired certificate is still within its grace at `now`.

    The caller checks the other conditions: the node is active, and the serial is its newest or the
    one before.
    """
    return now <= return_deadline(expired_at, outage_windows, grace)
