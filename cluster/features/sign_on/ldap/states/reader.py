"""Reads the state of accounts.

A lockout after wrong passwords does not count as disabled: anybody can cause one, and so would end
another person's access.
"""

from typing import Final

from strongroom.cluster.features.sign_on.ldap.searches import Entry, SearchFailed

_DISABLED: Final = "the account is disabled"
_ACCOUNT_DISABLE: Final = 2
"""The bit of `userAccountControl`."""
_TICKS_PER_S: Final = 10_000_000
_UNIX_EPOCH_S: Final = 11_644_473_600
"""Active Directory counts time in ticks since 1601."""
_LOCKED_BY_ADMIN: Final = b"000001010000Z"
"""The `pwdAccountLockedTime` of a permanent lock (slapo-ppolicy)."""


def _why_disabled_in_ad(entry: Entry, now_s: float) -> str:
    try:
        (flags,) = map(int, entry.get_values("userAccountControl"))
        expiries = [int(ticks) for ticks in entry.get_values("accountExpires")]
    except ValueError:
        raise SearchFailed("the reader cannot read userAccountControl") from None
    if flags & _ACCOUNT_DISABLE:
        return _DISABLED
    has_expired = any(0 < ticks <= (now_s + _UNIX_EPOCH_S) * _TICKS_PER_S for ticks in expiries)
    return "the account has expired" if has_expired else ""


def _why_disabled_in_openldap(entry: Entry, _now_s: float) -> str:
    is_locked = _LOCKED_BY_ADMIN in entry.get_values("pwdAccountLockedTime")
    is_inactive = any(value.lower() == b"true" for value in entry.get_values("nsAccountLock"))
    return _DISABLED if is_locked or is_inactive else ""


class StateReader:
    """Reads the state of accounts on one connection."""

    def __init__(self, preset: str, now_s: float) -> None:
        self._is_ad = preset == "ad"
        self._now_s = now_s

    async def fetch_attribute_names(self) -> tuple[str, ...]:
        """Return the attributes that `fetch_state` needs of an entry."""
        if self._is_ad:
            return ("userAccountControl", "accountExpires")
        return ("pwdAccountLockedTime", "nsAccountLock")

    async def fetch_state(self, entry: Entry) -> str:
        """Return why an account is disabled; empty if it may be used."""
        read = _why_disabled_in_ad if self._is_ad else _why_disabled_in_openldap
        return read(entry, self._now_s)
