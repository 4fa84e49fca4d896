"""Holds back a routine rotation if the account has no room for another password. Pure.

A revocation waits for the programs that use an old password. That does not help where setting the
new password already puts the old one out of their reach:

- A PostgreSQL role has one password, which the new one replaces.
- A MariaDB account can have many, but common drivers try only the first two. Its hook gives those
  places to the new and the current password, so any older one comes third.

An urgent rotation does not ask this module. Source:
docs/design/rotation.md#holders-of-an-old-version.
"""

from collections.abc import Sequence
from typing import NamedTuple

from strongroom.cluster.control.policy import Principal, hook_of
from strongroom.cluster.control.rules.rotations import holders, revocations, rotation
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.ids import SecretId
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View


class Lockout(NamedTuple):
    """Why a routine rotation must not begin yet, and what ends the wait."""

    why: str
    holding: Sequence[holders.Holder]
    """Who would be locked out; empty if the rotation only waits for an overlap to end."""


def find_lockout(
    view: View,
    secret: SecretRecord,
    usable: int | None,
    now_s: float,
    principal: Principal | None = None,
) -> Lockout | None:
    """Return whom a routine rotation of `secret` would lock out now, or None.

    `usable` is how many passwords of the account its clients can use at once, None for any
    number, or 0 if the hook is missing. The text names only the services that `principal` may see.
    """
    if usable is None:
        return None
    if usable == 0:  # it may be about to be added, as in the small cluster's upgrade
        if not (left := list(holders.list_left_behind(view, secret))):
            return None
        return Lockout(
            f"its hook {hook_of(secret)} is missing or unusable, and might lock out "
            f"{holders.describe_holders(left, principal)}; an admin sees why with "
            f"`strongroom hook test {hook_of(secret)}`",
            left,
        )
    if usable == 1:
        why = holders.explain_refusal(view, secret, principal)
        return Lockout(why, list(holders.list_left_behind(view, secret))) if why else None
    # A running rotation has holders of its own, and the next one waits for it in any case.
    if rotation.get_open(view, SecretId(secret.id)) is not None:
        return None
    if secret.primary.revoked is not None or versions.has_leaked(secret.primary):
        return None
    return _find_pushed_out(view, secret, now_s, principal)


def _find_pushed_out(
    view: View, secret: SecretRecord, now_s: float, principal: Principal | None
) -> Lockout | None:
    valid = revocations.active_versions(view, secret, hook_of(secret), now_s)
    for version in secret.versions:
        if version.number not in valid or version is secret.primary or versions.has_leaked(version):
            continue
        if found := list(holders.list_pinning(view, secret, version.number)) or list(
            holders.list_holders(view, secret, version.number)
        ):
            wait = holders.explain_wait(found, principal)
        elif versions.in_overlap(version, now_s):
            wait = f"its overlap lasts until {iso_time(version.retire_at)}"
        else:
            continue
        return Lockout(
            f"version {version.number} would become the account's third password, which some "
            f"drivers never try, and {wait}; only if a password has leaked, run "
            f"`{versions.revoke_command(secret)}`",
            found,
        )
    return None
