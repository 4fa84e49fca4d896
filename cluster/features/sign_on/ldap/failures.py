"""Rate-limits failed LDAP logins per client IP address and per account, across all managers.

Each attempt is counted as a failure in advance, before the password is checked. A correct password
cancels that failure. So an attacker gains no extra guesses from parallel requests, several managers
or a restart. If a manager cannot store the count, it does not check the password.
"""

import hashlib
import math
from collections.abc import Mapping
from itertools import islice
from typing import Final

from strongroom.cluster.protocol.errors import TooManyRequests
from strongroom.cluster.protocol.networks import network_of
from strongroom.cluster.store.records.directory import FailedLoginsRecord
from strongroom.cluster.store.steps import Create, Remove, Replace, Step, Write
from strongroom.cluster.store.view import View

PERIOD_S: Final = 15 * 60.0
MAX_PER_ADDRESS: Final = 30
MAX_RECORDS: Final = 10_000
_SWEPT_PER_WRITE: Final = 60
_NAME_DIGITS: Final = 3


def address_key(peer_ip: str) -> str:
    """Return the id of the record that counts failed logins from a client's IP address."""
    return f"address/{network_of(peer_ip)}"


def entry_key(subject: str) -> str:
    """Return the id of the record that counts failed logins for an LDAP account.

    `subject` is the account's stable id, so all spellings of the login name share one count.
    """
    return f"entry/{subject}"


def unknown_name_key(name: str) -> str:
    """Return the id of the record that counts failed logins for an unknown user name.

    Unknown names are rate-limited like real accounts. People sometimes type their password as the
    name. So the id has only a few digits of the name's hash, too few to crack that password.
    """
    return f"name/{hashlib.sha256(name.strip().lower().encode()).hexdigest()[:_NAME_DIGITS]}"


def check_limits(view: View, limits: Mapping[str, int], now_s: float) -> None:
    """Raise TooManyRequests if there have been too many failed logins recently.

    `limits` maps the id of each failure counter to the number of failures allowed.
    """
    for key, limit in limits.items():
        times = _get_recent(view, key, now_s)
        if len(times) >= limit:
            minutes = math.ceil((sorted(times)[-limit] + PERIOD_S - now_s) / 60)
            whose = "from this address" if key.startswith("address/") else "for this name"
            raise TooManyRequests(f"too many failed logins {whose}; try again in {minutes} min")


def count_attempt(view: View, limits: Mapping[str, int], now_s: float) -> Write:
    """Return the write that adds a failed login to each counter named in `limits`.

    Raises TooManyRequests if a counter has already reached its limit.
    """
    check_limits(view, limits, now_s)
    steps: list[Step] = []
    for key in limits:
        record = FailedLoginsRecord(id=key, times=(*_get_recent(view, key, now_s), now_s))
        stored = view.failed_logins.get(key)
        if stored is None and len(view.failed_logins.rows) >= MAX_RECORDS:
            raise TooManyRequests("too many failed logins at this cluster; try again in 15 min")
        steps.append(Create(record) if stored is None else Replace(stored, record))
    return Write(tuple(steps))


def count_success(view: View, address: str, entry: str, counted_at_s: float) -> Write | None:
    """Return the write that updates the failure counters after a successful login.

    The account's counter, whose id is `entry`, is reset.

    The IP address's counter, whose id is `address`, is not reset. Otherwise attackers could erase
    their failed guesses by logging in to their own account. It loses only this attempt, which was
    counted in advance at `counted_at_s`.
    """
    steps: list[Step] = []
    if (stored := view.failed_logins.get(entry)) is not None:
        steps.append(Remove(stored))
    if (stored := view.failed_logins.get(address)) and counted_at_s in stored.record.times:
        times = list(stored.record.times)
        times.remove(counted_at_s)
        after = FailedLoginsRecord(id=address, times=tuple(times))
        steps.append(Replace(stored, after) if times else Remove(stored))
    return Write(tuple(steps)) if steps else None


def list_expired(view: View, now_s: float) -> list[Step]:
    """Return write steps that delete the counters with no recent failed login.

    There are at most `_SWEPT_PER_WRITE` steps.
    """
    expired = (s for s in view.failed_logins.intact() if not _get_recent(view, s.record.id, now_s))
    return [Remove(stored) for stored in islice(expired, _SWEPT_PER_WRITE)]


def _get_recent(view: View, key: str, now_s: float) -> list[float]:
    stored = view.failed_logins.get(key)
    # A time far in the future comes from a clock that was wrong, and must not lock anybody out.
    return [at for at in stored.record.times if abs(now_s - at) < PERIOD_S] if stored else []
