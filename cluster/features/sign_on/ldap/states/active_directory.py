"""Reads whether an Active Directory account is disabled, expired or locked out.

The server reports the effect of its password policies, so this module need not evaluate them.
"""

from datetime import UTC, datetime
from typing import Final

from strongroom.cluster.features.sign_on.ldap.searches import Entry, SearchFailed
from strongroom.cluster.features.sign_on.ldap.states import reasons
from strongroom.cluster.features.sign_on.ldap.states.entries import Entries
from strongroom.cluster.features.sign_on.ldap.states.values import read_number

ATTRIBUTES: Final = ("userAccountControl", "accountExpires", "logonHours")
_COMPUTED_FLAGS: Final = "msDS-User-Account-Control-Computed"
_ACCOUNT_DISABLE: Final = 0x2
_BLOCKING_FLAGS: Final = {
    0x10: reasons.LOCKED_OUT,
    0x4_0000: reasons.NEEDS_SMART_CARD,
    0x80_0000: reasons.PASSWORD_EXPIRED,
}
_TICKS_PER_S: Final = 10_000_000
_UNIX_EPOCH_S: Final = 11_644_473_600
"""The seconds from 1601, where Active Directory's time begins, to the Unix epoch."""


def why_ended(entry: Entry, now_s: float) -> str:
    """Return a message if an Active Directory account is disabled or expired, otherwise "".

    Raises SearchFailed if the account's state is not readable.
    """
    _require(entry, "userAccountControl")
    has_no_hours = any(not any(hours) for hours in entry.get_values("logonHours"))
    if read_number(entry, "userAccountControl") & _ACCOUNT_DISABLE or has_no_hours:
        return reasons.DISABLED
    now_ticks = (now_s + _UNIX_EPOCH_S) * _TICKS_PER_S
    return reasons.EXPIRED if 0 < read_number(entry, "accountExpires") <= now_ticks else ""


class ActiveDirectory:
    """Checks an account against the login restrictions of an Active Directory domain."""

    def __init__(self, entries: Entries, now_s: float) -> None:
        self._entries = entries
        self._now_s = now_s

    async def fetch_why_ended(self, entry: Entry) -> str:
        """Return "", because Active Directory has no policy that deactivates accounts.

        Raises SearchFailed if the account's expiry date is not readable, since the account might
        then have expired unnoticed.
        """
        _require(entry, "accountExpires")
        return ""

    async def fetch_why_blocked(self, dn: str) -> str:
        """Return why the account `dn` cannot log in even with the correct password, or ""."""
        entry = await self._entries.fetch_visible(
            dn, (*ATTRIBUTES, _COMPUTED_FLAGS, "userWorkstations")
        )
        flags = read_number(entry, "userAccountControl") | read_number(entry, _COMPUTED_FLAGS)
        for flag, reason in _BLOCKING_FLAGS.items():
            if flags & flag:
                return reason
        now = datetime.fromtimestamp(self._now_s, UTC)
        this_hour = 1 << (now.isoweekday() % 7 * 24 + now.hour)  # a bit an hour, from Sunday
        for hours in entry.get_values("logonHours"):
            if not int.from_bytes(hours, "little") & this_hour:
                return reasons.OUTSIDE_HOURS
        _require(entry, _COMPUTED_FLAGS)
        if entry.get_values("userWorkstations"):
            raise SearchFailed("userWorkstations may exclude the domain controller")
        return ""


def _require(entry: Entry, attribute: str) -> None:
    """Raise SearchFailed if `attribute` is missing from `entry`.

    Use this for attributes that every account has. If one is missing, access controls hide it.
    """
    if not entry.get_values(attribute):
        raise SearchFailed(f"the reader cannot read {attribute}")
