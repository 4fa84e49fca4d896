"""Recognises a rotation to the value that a secret has already. It adds no version.

Scripts retry, and people repeat a command that failed. If each run added a version, a rollback
would lead to the same wrong value, and enough runs would destroy the last good one.

The response tells an operator, who may not read the value, that a guess was right. So a wrong guess
must cost a real rotation, which is audited and which services notice. If any check could refuse the
rotation but not the repetition, wrong guesses would be free. Callers therefore decide the rotation
first, and pass it to `check_write`. Source: docs/design/rotation.md#the-current-value-again.
"""

from collections.abc import Sequence

import msgspec

from strongroom.cluster.control.operations.exposed_values import (
    ExposedValues,
    add_exposure_warning,
    may_have_lost_version,
)
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import Decision
from strongroom.cluster.control.rules.recovery.restored import is_new_version
from strongroom.cluster.control.rules.secrets import comparisons, last_good, leaks, versions
from strongroom.cluster.protocol.api.secrets import SecretRotated, VersionTerms
from strongroom.cluster.protocol.errors import IntegrityError, VersionNotFound
from strongroom.cluster.protocol.ids import SecretId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.value_lines import Dropped, as_given
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Replace
from strongroom.cluster.store.view import Stored


def is_current(store: SealedStore, secret: SecretRecord, value: SecretBytes) -> bool:
    """Return whether the primary version has `value`. A damaged version has no value."""
    if secret.primary.size != len(value):
        return False
    try:
        present = store.open_value(SecretId(secret.id), secret.primary.number)
    except IntegrityError, VersionNotFound:
        return False
    is_same = present == value
    present.wipe()
    return is_same


def as_stored(
    store: SealedStore, secret: SecretRecord, line: SecretBytes, dropped: Sequence[Dropped]
) -> SecretBytes:
    """Return `line`, with the bytes that its sender `dropped` if that is the current value.

    A file that was once stored whole is then unchanged, although the command now sends its line.
    """
    whole = as_given(line, dropped) if dropped else None
    return whole if whole is not None and is_current(store, secret, whole) else line


def may_be_outdated(store: SealedStore, secret: SecretRecord) -> bool:
    """Return whether a restore may have lost a version that is newer than the primary one."""
    is_restored = store.cluster.first_version > 1 and not is_new_version(store.view, secret.primary)
    return is_restored and may_have_lost_version(store.view, secret)


def is_repeated(store: SealedStore, secret: SecretRecord, value: SecretBytes) -> bool:
    """Return whether the primary version has `value`, and a new version would repair nothing."""
    # Whoever enters a revoked value again says that the third party accepts it again. Nodes may
    # retain a version that a restore has lost, and only a newer version replaces that.
    if secret.primary.revoked is not None or may_be_outdated(store, secret):
        return False
    return is_current(store, secret, value)


def decide(
    store: SealedStore,
    principal: Principal,
    stored: Stored[SecretRecord],
    secret: SecretRecord,
    terms: VersionTerms,
    now_s: float,
) -> Decision[SecretRotated]:
    """Return the `Decision` that applies a repeated rotation's `terms` to the existing versions.

    `secret` is the record of `stored`, with any note that an import has made.
    """
    view, before = store.view, secret
    if terms.overlap_s == 0:
        ended = versions.with_overlaps_ended(secret, now_s)
        secret = ExposedValues(store).with_leaked_digests(ended)
    if (expires_at := versions.expiry_of(terms, now_s)) not in {None, secret.primary.expires_at}:
        primary = msgspec.structs.replace(secret.primary, expires_at=expires_at, warned="")
        secret = versions.with_version(secret, primary)
    if secret != before:
        secret = msgspec.structs.replace(secret, updated_at=now_s)
    # This is the way on once too many wrong values were compared.
    secret = comparisons.without_misses(secret)
    rollout = last_good.find_rollout_of_primary(view, secret)
    response: SecretRotated = {
        "name": secret.name,
        "version": secret.primary.number,
        "rollout": rollout.id if rollout is not None else None,
        "unchanged": True,
    }
    add_exposure_warning(response, secret)
    leaks.add_leak_warnings(response, view, principal, secret, terms.overlap_s, is_repeated=True)
    # Written even if it is unchanged, so that concurrent guesses cannot all meet the same version.
    return Decision([Replace(stored, secret)], response, detail="same value")
