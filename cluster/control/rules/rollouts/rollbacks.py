"""Builds the writes that roll back a failed rollout. Pure.

When a rollout fails, some tasks already have the bad secret version or service spec, which is also
still current in the store. So the transaction that begins a rollback makes the previous version or
spec current again. The module `progress` then tracks its delivery to the tasks.

The failed version is retired, so it is never delivered again automatically. Its value is not
destroyed, so an operator can still make it primary. No rollout returns to a leaked or revoked
version (`secrets.leaks`).
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from strongroom.cluster.control.rules.rollouts import progress, rollouts
from strongroom.cluster.control.rules.rotations.retention import retire_unneeded, value_removals
from strongroom.cluster.control.rules.rotations.revocations import with_primary_replaced
from strongroom.cluster.control.rules.rotations.schedules import with_overdue_postponed
from strongroom.cluster.control.rules.secrets import last_good, leaks
from strongroom.cluster.control.rules.secrets.ownership import is_exposed
from strongroom.cluster.control.rules.secrets.versions import find, made_primary, rollback_target
from strongroom.cluster.control.rules.services.specs import check_usable
from strongroom.cluster.control.rules.services.user_ids import restored_spec
from strongroom.cluster.protocol.errors import Conflict, InvariantViolation, VersionNotFound
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import (
    ServiceSpec,
    SpecResult,
)
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import Stored, View

_EXPOSED: Final = "that would return to a version that an evicted node had"


def begin(
    view: View,
    stored: Stored[deliveries.RolloutRecord],
    why: Sequence[deliveries.StopCause],
    now_s: float,
    request_id: str = "",
) -> list[Step]:
    """Return the writes that start a rollback and restore the previous version or spec.

    `stored` is the unfinished rollout. `request_id` is the id of the operator's request, or "" for
    an automatic rollback. Raises Conflict if the previous state cannot be restored, and
    InvalidReference if the previous spec refers to a removed secret.
    """
    rollout = stored.record
    if not progress.can_go_back(rollout):
        raise Conflict(progress.NOTHING_BEFORE)
    if secret := view.secrets.get(rollout.secret_id or ""):
        _check_before_version(secret.record, rollout, is_automatic=not request_id)
    elif not request_id and _restores_exposed(view, rollout):
        raise Conflict(_EXPOSED)
    after = progress.begin_rollback(rollout, why, now_s)
    if rollout.what is deliveries.RolloutKind.ROTATE:
        return [Replace(stored, after), *_restore_version(view, rollout, now_s, request_id)]
    return _restore_spec(view, stored, after, now_s, request_id)


def _check_before_version(
    secret: SecretRecord, rollout: deliveries.RolloutRecord, *, is_automatic: bool
) -> None:
    """Raise Conflict if rolling back a rotation would return to a leaked or revoked version."""
    if (before := find(secret, rollout.before_version or 0)) is None:
        return
    # These texts are stored as the reason of the pause, so they name no command.
    if is_automatic and before.exposed_at is not None:
        raise Conflict(_EXPOSED)
    if is_automatic and (before.revoked is not None or before.leaked):
        fault = "was revoked" if before.revoked is not None else "has leaked"
        raise Conflict(f"that would return to a version that {fault}")
    leaks.check_rollback(secret, before, is_named=False)


def _restores_exposed(view: View, rollout: deliveries.RolloutRecord) -> bool:
    """Return whether rolling back a service's update would put an exposed version back in use."""
    service = view.services.get(rollout.service_id or "")
    if service is None:
        return False
    return bool(
        _list_exposed_versions(view, spec_before(rollout))
        - _list_exposed_versions(view, service.record.spec)
    )


def _list_exposed_versions(
    view: View, spec: ServiceSpec
) -> set[tuple[SecretId, VersionNumber | None]]:
    """Return the exposed versions that a task with this spec would get."""
    return {
        (reference.secret_id, number)
        for reference in spec.references
        if (secret := view.secrets.get(reference.secret_id)) is not None
        if is_exposed(secret.record, number := rollouts.desired_version(reference, secret.record))
    }


def _restore_version(
    view: View, rollout: deliveries.RolloutRecord, now_s: float, request_id: str
) -> list[Step]:
    """Return the writes that make a secret's previous version primary again in a rollback.

    The version whose rollout failed is retired.
    """
    secret_id = rollout.secret_id
    secret = view.secrets.get(secret_id) if secret_id is not None else None
    if secret is None or secret_id is None or rollout.before_version is None:
        raise Conflict("the secret of this rollout is gone")
    if secret.record.primary.number != rollout.version:
        raise Conflict("another version is primary by now; see `strongroom secret versions`")
    try:
        version = rollback_target(secret.record, rollout.before_version)
    except VersionNotFound as error:
        raise Conflict(error.message) from None
    if reason := rollouts.describe_damaged_value(view, secret.record, version.number):
        raise Conflict(reason)
    back = made_primary(
        secret.record,
        version.number,
        now_s,
        overlap_s=0.0,
        taken_back=True,
        request_id=request_id,
    )
    if last_good.find_protected(view, secret.record):
        back = with_overdue_postponed(back)
    back = with_primary_replaced(view, secret.record, back, rollout.id)
    # Here and not by `duties.sweep`: the failed version must not be issued any more.
    retired = retire_unneeded(view, back, now_s)
    return [Replace(secret, retired.record), *value_removals(view, secret_id, retired.destroyed)]


def _restore_spec(
    view: View,
    stored: Stored[deliveries.RolloutRecord],
    after: deliveries.RolloutRecord,
    now_s: float,
    request_id: str,
) -> list[Step]:
    """Return the writes that restore a service's previous spec, under a new spec number.

    `after` is the updated record of the rollout, in the state `rolling_back`.
    """
    rollout = stored.record
    service = view.services.get(rollout.service_id) if rollout.service_id is not None else None
    if service is None:
        raise Conflict("the service of this rollout is gone")
    if service.record.spec_number != rollout.spec_number:
        raise Conflict("the service has another spec by now; see `strongroom service inspect`")
    present = service.record.spec
    former = spec_before(rollout)
    if former.labels != present.labels and former.references != present.references:
        raise Conflict("the change gave the service other labels too; update it instead")
    # Labels are rights: a failed change must not give back what an admin took away.
    spec = msgspec.structs.replace(restored_spec(present, former), labels=present.labels)
    leaks.check_new_pins(view, present, spec)
    for reference in spec.references:
        secret = view.source(reference.secret_id)
        check_usable(reference, secret.record if secret is not None else None)
    back = msgspec.structs.replace(
        service.record,
        spec=spec,
        previous_spec=present,
        previous_result=SpecResult.FAILED,
        kept_spec_number=None,
        is_restored=service.record.previous_result is not SpecResult.FAILED,
        spec_number=service.record.spec_number + 1,
        updated_at=now_s,
        request_id=request_id,
    )
    after = msgspec.structs.replace(after, back_spec_number=back.spec_number)
    return [Replace(stored, after), Replace(service, back)]


def spec_before(rollout: deliveries.RolloutRecord) -> ServiceSpec:
    """Return the service spec that a rollback of `rollout` would restore."""
    for earlier in rollout.held_specs:
        if earlier.number == rollout.before_spec_number:
            return earlier.spec
    raise InvariantViolation("a rollout of a service does not keep the spec before it")
