"""What differs between kinds of directories: attribute names, and how an account is disabled.

A lockout after wrong passwords does not count as disabled: anybody can cause one, and so would end
another person's access.
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from strongroom.cluster.features.sign_on.ldap.searches import Entry, SearchFailed

_DISABLED: Final = "the account is disabled"
_ACCOUNT_DISABLE: Final = 2
"""The bit of `userAccountControl`."""
_TICKS_PER_S: Final = 10_000_000
_UNIX_EPOCH_S: Final = 11_644_473_600
"""Active Directory counts time in ticks since 1601."""
_LOCKED_BY_ADMIN: Final = b"000001010000Z"
"""The `pwdAccountLockedTime` of a permanent lock (slapo-ppolicy)."""


class Preset(NamedTuple):
    """The schema of a kind of directory."""

    person: tuple[tuple[str, bytes], ...]
    """Values that every person's entry has."""
    name_attribute: str
    id_attribute: str
    has_binary_id: bool
    member_attributes: tuple[str, ...]
    state_attributes: tuple[str, ...]
    why_disabled: Callable[[Entry, float], str]
    """Reads `state_attributes` at a time; empty for an account that may be used."""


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


PRESETS: Final[Mapping[str, Preset]] = {
    "ad": Preset(
        # Computers have the class `user` too, and contacts the category `person`.
        person=(("objectCategory", b"person"), ("objectClass", b"user")),
        name_attribute="sAMAccountName",
        id_attribute="objectGUID",
        has_binary_id=True,
        member_attributes=("member",),
        state_attributes=("userAccountControl", "accountExpires"),
        why_disabled=_why_disabled_in_ad,
    ),
    "openldap": Preset(
        person=(("objectClass", b"person"),),
        name_attribute="uid",
        id_attribute="entryUUID",
        has_binary_id=False,
        member_attributes=("member", "uniqueMember"),
        state_attributes=("pwdAccountLockedTime", "nsAccountLock"),
        why_disabled=_why_disabled_in_openldap,
    ),
}
