"""Finds old versions that a hook still has to revoke after an upgrade of the store. Pure.

From store format 3 on, each secret has a list of its pending revocations. In a store that was
upgraded from an earlier format, these lists are incomplete. So the store is searched once to fill
them, no matter which release did the upgrade.

One search is enough, because a replaced version then stays listed until it is revoked. It leaves
the list early only if an operator abandons the revocation, or if a version in use has the same
value. Source: docs/how-to/hooks.md#owed-revocations.
"""

import hashlib
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.rotations import revocations
from strongroom.cluster.control.rules.rotations import rotation as rotation_rules
from strongroom.cluster.protocol.ids import ID_SIZE, SecretId, format_id
from strongroom.cluster.store.records import secrets
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord, name_id
from strongroom.cluster.store.steps import Create, Replace, Step
from strongroom.cluster.store.view import View

LISTED: Final = NameRecord(id=name_id(Kind.CLUSTER, "revocations-listed"), owner="")
"""A marker record which shows that the one-time search for pending revocations is done."""
_CONFIRMED: Final = frozenset({secrets.RotationStep.RETIRE, secrets.RotationStep.DONE})


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield the changes that fill in the secrets' lists of pending revocations.

    The last change creates the marker record `LISTED`, so that the store is searched only once.
    """
    if not _lacks_mark(view) or not _has_hooks(view):
        return
    for stored in view.secrets_scheduled():
        # Without its rotations, the search cannot tell what an open one still revokes itself.
        if hook_of(stored.record) and not view.rotations.has_damage:
            after = _with_unlisted(view, stored.record)
            if after is not stored.record:
                yield (Replace(stored, after),)
    if not (view.secrets.has_damage or view.rotations.has_damage):
        yield (Create(LISTED),)


def first_hook_steps(view: View) -> list[Step]:
    """Return a write step that marks the search as done when the cluster gets its first hook.

    Without hooks, there are no pending revocations to search for. The list is empty if the marker
    `LISTED` exists, or if any secret already has a hook.
    """
    return [Create(LISTED)] if _lacks_mark(view) and not _has_hooks(view) else []


def _lacks_mark(view: View) -> bool:
    return LISTED.id not in view.names.rows and not view.names.has_damage


def _has_hooks(view: View) -> bool:
    return any(hook_of(stored.record) for stored in view.secrets_scheduled())


def _with_unlisted(view: View, secret: secrets.SecretRecord) -> secrets.SecretRecord:
    hook, last = hook_of(secret), rotation_rules.get_latest(view, SecretId(secret.id))
    listed = {owed.version for owed in revocations.list_owed(view, secret)}
    is_confirmed = (
        last is not None
        and last.step in _CONFIRMED
        and (last.hook, last.version) == (hook, secret.primary.number)
    )
    successor = secret.primary.number if is_confirmed else None
    for version in secret.versions:
        if version.number not in listed and _may_be_accepted(version, last):
            operation = _operation_id(secret, version, last)
            owed = secrets.OwedRevocation(
                version.number, hook, operation, successor, is_by_hand=not is_confirmed
            )
            secret = revocations.with_revocation(secret, owed)
    return secret


def _may_be_accepted(version: secrets.SecretVersion, last: secrets.RotationRecord | None) -> bool:
    """Return whether an old version needs revoking, because its password may still work.

    That is assumed in three cases:

    - The version is active.
    - The version is exposed.
    - The latest rotation, `last`, replaced the version without revoking it.

    A revoked version never counts. Nor does a destroyed version, because revoking needs the value.
    """
    if (
        version.state is secrets.VersionState.PRIMARY
        or version.destroyed
        or version.revoked is not None
    ):
        return False
    is_exposed = version.exposed_at is not None
    return version.state is secrets.VersionState.ACTIVE or is_exposed or _was_left_by(last, version)


def _was_left_by(rotation: secrets.RotationRecord | None, version: secrets.SecretVersion) -> bool:
    """Return whether a rotation ended without revoking the version that it replaced."""
    return (
        rotation is not None
        and rotation.login is None  # else format 3 has listed the version
        and rotation.finished_at is not None
        and rotation.previous == version.number
        and bool(rotation.hook and rotation.error)
    )


def _operation_id(
    secret: secrets.SecretRecord,
    version: secrets.SecretVersion,
    last: secrets.RotationRecord | None,
) -> str:
    if last is not None and _was_left_by(last, version):
        return last.id
    digest = hashlib.sha256(f"revoke/{secret.id}/{version.number}".encode()).digest()
    return format_id(digest[:ID_SIZE])
