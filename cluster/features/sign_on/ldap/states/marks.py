"""Detects a disabled or expired LDAP account from attributes such as `shadowExpire`.

These attributes are honoured even if the server does not enforce them, because RFC 2307 leaves
enforcement to clients. Active Directory is handled in `active_directory.py`. This module does no
I/O.
"""

from typing import Final

from strongroom.cluster.features.sign_on.ldap.searches import Entry
from strongroom.cluster.features.sign_on.ldap.states import reasons
from strongroom.cluster.features.sign_on.ldap.states.values import read_number, read_text, read_time

PPOLICY: Final = ("pwdAccountLockedTime", "pwdStartTime", "pwdEndTime")
BY_CLASS: Final = {
    b"shadowaccount": ("shadowExpire", "shadowLastChange", "shadowMax", "shadowInactive"),
    b"krbprincipalaux": ("krbPrincipalExpiration",),
}
ATTRIBUTES: Final = (
    *PPOLICY,
    "nsAccountLock",
    *(name for names in BY_CLASS.values() for name in names),
)
_DAY_S: Final = 86_400


def why_ended(entry: Entry, now_s: float) -> str:
    """Return a message if an LDAP account is disabled, expired or not yet valid, otherwise ""."""
    # Wrong passwords set the present time; only an admin sets the time zero.
    is_locked_by_admin = read_time(entry, "pwdAccountLockedTime") <= 0
    if is_locked_by_admin or read_text(entry, "nsAccountLock").lower() == "true":
        return reasons.DISABLED
    if now_s < read_time(entry, "pwdStartTime", 0):
        return reasons.NOT_YET_VALID
    if (
        read_time(entry, "pwdEndTime") <= now_s
        or 0 < read_time(entry, "krbPrincipalExpiration") <= now_s
    ):
        return reasons.EXPIRED
    return _why_ended_by_shadow(entry, today=int(now_s // _DAY_S))


def _why_ended_by_shadow(entry: Entry, today: int) -> str:
    """Return a message if the Unix password ageing rules have ended the account, or else "".

    The rules are those of shadow(5), with attributes such as `shadowExpire`. `today` is in days
    since 1970. An expiry date of 0 or -1 means "never"; both are in common use.
    """
    if 0 < read_number(entry, "shadowExpire") <= today:
        return reasons.EXPIRED
    changed, max_age = read_number(entry, "shadowLastChange"), read_number(entry, "shadowMax")
    grace = read_number(entry, "shadowInactive", -1)
    has_limit = changed > 0 and max_age > 0 and grace >= 0
    return reasons.INACTIVE if has_limit and changed + max_age + grace < today else ""
