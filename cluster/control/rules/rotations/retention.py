"""Decides which versions of a secret to retire or destroy, and which to report as expiring. Pure.

Expiry only causes warnings: an expired version is still issued, because a node is better off with
an old file than with none.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.findings import about, unhealthy, weak
from strongroom.cluster.control.rules.rotations import revocations
from strongroom.cluster.control.rules.rotations.rotation import needed_by_rotations
from strongroom.cluster.control.rules.secrets import last_good, spare_values
from strongroom.cluster.control.rules.secrets.versions import (
    DEFAULT_KEEP,
    RetireResult,
    active_count,
    has_former_default,
    needed_by_specs,
    pinned_by,
    previous_primary,
    retire_due,
)
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.status import ExpiringVersion, Finding
from strongroom.cluster.protocol.errors import Conflict, IntegrityError
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.secrets import SecretRecord, SecretVersion, VersionState
from strongroom.cluster.store.steps import Remove, Replace, Step
from strongroom.cluster.store.view import Stored, View

MAX_ACTIVE: Final = 40
CROWDED: Final = 10
"""If a secret has this many active versions, a rotation first retires those not needed."""
WARNING_S: Final = 7 * 86_400.0
NAMED: Final = 20
"""The maximum number of expiring or expired versions that `strongroom status` lists."""
_ISSUED: Final = frozenset({VersionState.PRIMARY, VersionState.ACTIVE})


def retire_if_crowded(view: View, secret: SecretRecord, now_s: float) -> RetireResult:
    """Retire a secret's unneeded versions if it has at least `CROWDED` active versions.

    This makes room for a new version. Normally `duties.sweep` retires versions, but it can fall
    behind when rotations are frequent. Raises Conflict if too many versions must stay active.
    """
    if active_count(secret) < CROWDED:
        return RetireResult(secret)
    after = retire_unneeded(view, secret, now_s)
    if active_count(after.record) >= MAX_ACTIVE:
        raise Conflict(
            f"secret {secret.name!r} has {MAX_ACTIVE} active versions; wait until an overlap ends, "
            "rotate with a shorter one, or let services pin fewer"
        )
    return after


def retire_unneeded(
    view: View, secret: SecretRecord, now_s: float, keep: int | None = None
) -> RetireResult:
    """Retire the secret's old versions whose overlap has ended.

    Versions are spared while a service, a rollout or a hook needs them. `keep` is the number of
    retired versions whose values stay in the store. It defaults to the secret's own setting,
    or to fewer if its project has no room for them (see `spare_values`). The last good version
    stays as well, unless an operator has given `keep`, or has set it to 0.
    """
    owed = revocations.list_owed(view, secret)
    retained = {
        number
        for revocation in owed
        for number in (revocation.version, revocation.successor)
        if number
    }
    needed = needed_versions(view, secret)
    if keep is not None or secret.keep == 0:
        return retire_due(secret, now_s, needed, keep, retained)
    # A record that was damaged when the manager started has missed its conversion.
    keep = DEFAULT_KEEP if has_former_default(secret) else secret.keep
    after = retire_due(secret, now_s, needed, keep, retained)
    is_retiring = bool(after.retired)
    while keep > 1 and spare_values.must_keep_fewer(view, after.record, is_retiring=is_retiring):
        keep -= 1
        after = retire_due(secret, now_s, needed, keep, retained)
    if after.destroyed and (good := last_good.find_protected(view, secret)):
        return retire_due(secret, now_s, needed, keep, {*retained, good})
    return after


def needed_versions(view: View, secret: SecretRecord) -> frozenset[int]:
    """Return the versions that must not be retired or destroyed now."""
    secret_id = SecretId(secret.id)
    services = [stored.record for stored in view.services_referring_to(secret_id)]
    needed = needed_by_specs(secret, services) | needed_by_rollouts(view, secret)
    return needed | needed_by_rotations(view, secret_id)


def needed_by_rollouts(view: View, secret: SecretRecord) -> frozenset[int]:
    """Return the secret's versions that an unfinished rollout may deliver or roll back to.

    There is one exception. A rollout without an update policy stays unfinished while any of its
    nodes is offline, and that must not prolong an overlap. So such a rollout protects the previous
    version only if no overlap is set.
    """
    needed: set[int] = set()
    for rollout in (stored.record for stored in view.open_rollouts(secret.id)):
        needed |= pinned_by(secret.id, (earlier.spec for earlier in rollout.held_specs))
        if rollout.secret_id != secret.id:
            continue
        if rollout.policy is None:
            left = previous_primary(secret)
            needed |= {left.number} if left is not None and left.retire_at is None else set()
        else:
            earlier = {rollout.before_version, *map(attrgetter("before"), rollout.targets)}
            needed |= {number for number in earlier if number is not None}
    return frozenset(needed)


def retire_steps(view: View, stored: Stored[SecretRecord], after: RetireResult) -> list[Step]:
    """Return the write steps that store a secret after some of its versions were retired.

    The steps also delete the values of destroyed versions. The list is empty if nothing changed.
    """
    if after.record is stored.record:
        return []
    secret_id = SecretId(stored.record.id)
    return [Replace(stored, after.record), *value_removals(view, secret_id, after.destroyed)]


def value_removals(
    view: View, secret_id: SecretId, numbers: Collection[VersionNumber]
) -> list[Remove]:
    """Return the write steps that delete the stored values of the versions in `numbers`."""
    found = (view.secret_values.version(secret_id, number) for number in numbers)
    return [Remove(stored) for stored in found if stored is not None]


@dataclass(frozen=True, slots=True)
class Expiring:
    """A version in use that expires within `WARNING_S`, or has expired."""

    secret: SecretRecord
    version: SecretVersion
    expires_at: float
    expired: bool

    @property
    def warning(self) -> str:
        """The type of expiry warning for this version: "expiring" or "expired"."""
        return "expired" if self.expired else "expiring"


def expiring(secrets: Iterable[SecretRecord], now_s: float) -> Iterator[Expiring]:
    """Yield the versions in use that expire soon or have expired, in the order of `secrets`."""
    for secret in secrets:
        for version in secret.versions:
            end = version.expires_at
            if version.state in _ISSUED and end is not None and end <= now_s + WARNING_S:
                yield Expiring(secret, version, end, end <= now_s)


def with_warnings_recorded(secret: SecretRecord, now_s: float) -> SecretRecord:
    """Return `secret` with each expiring or expired version marked as warned about.

    Returns the same object if all marks are already up to date.
    """
    warnings = {notice.version.number: notice.warning for notice in expiring((secret,), now_s)}
    versions = tuple(
        msgspec.structs.replace(version, warned=warnings[version.number])
        if warnings.get(version.number, version.warned) != version.warned
        else version
        for version in secret.versions
    )
    if versions == secret.versions:
        return secret
    return msgspec.structs.replace(secret, versions=versions)


def next_warning(secrets: Iterable[SecretRecord], now_s: float) -> float | None:
    """Return the time at which the next expiry warning for any of `secrets` is due, or None."""
    ends = (
        version.expires_at
        for secret in secrets
        for version in secret.versions
        if version.state in _ISSUED and version.expires_at is not None
    )
    moments = (at for end in ends for at in (end - WARNING_S, end) if at > now_s)
    return min(moments, default=None)


def expiring_shown(found: Iterable[Expiring]) -> list[ExpiringVersion]:
    """Convert expiring versions to their API representation, sorted by expiry time."""
    return [
        {
            "secret": notice.secret.name,
            "version": notice.version.number,
            "expires_at": iso_time(notice.expires_at),
            "expired": notice.expired,
        }
        for notice in sorted(found, key=lambda notice: (notice.expires_at, notice.secret.name))
    ]


def findings(view: View, shown: Sequence[ExpiringVersion]) -> Iterator[Finding]:
    """Yield the `status` warnings about the expiring or expired versions in `shown`."""
    for row in shown[:NAMED]:
        name, at = row["secret"], row["expires_at"]
        version, secret = f"version {row['version']} of secret {name}", about("secret", name)
        step = _advise_on_expiry(view, row)
        if row["expired"]:
            yield unhealthy(Code.VERSION_EXPIRED, f"{version} expired at {at}", secret, step=step)
        else:
            yield weak(Code.VERSION_EXPIRING, f"{version} expires at {at}", secret, step=step)
    if len(shown) > NAMED:
        problem = f"{len(shown) - NAMED} more versions expire within a week or have expired"
        yield weak(Code.VERSION_EXPIRING, problem, about("secret"), see="secret ls")


def _advise_on_expiry(view: View, version: ExpiringVersion) -> str:
    name = version["secret"]
    try:
        stored = view.secret_by_name(name)
    except IntegrityError:
        return ""  # the damage has its own finding
    if stored is None or stored.record.primary.number != version["version"]:
        return f"it is replaced; see what still uses it: `strongroom secret versions {name}`"
    return f"run `strongroom secret rotate {name}{' --generate' if hook_of(stored.record) else ''}`"
