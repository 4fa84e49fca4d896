"""Refuses changes that would deliver a leaked or revoked version again. Pure.

A secret keeps its earlier values, and a service its earlier settings. So an ordinary "undo" could
bring back the very password that an operator has just replaced in an emergency. Two kinds of
version must not return:

- One that has *leaked*: an evicted node had it, or an urgent rotation followed it.
- One that a hook has revoked, because every login with it fails.

Only `secret rollback --to` overrides this. `operations.exposed_values` recognises such a value when
it is stored again. Source: docs/design/rotation.md#leaked-and-revoked-versions.
"""

from collections.abc import Collection, Iterator

from strongroom.cluster.control.policy import Principal, hook_of
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.control.rules.secrets.references import services_in_reach
from strongroom.cluster.protocol.api.usage import LeakWarnings
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.ids import FORMER_MANAGER
from strongroom.cluster.store.records.secrets import SecretRecord, SecretVersion
from strongroom.cluster.store.records.services import ServiceRecord, ServiceSpec
from strongroom.cluster.store.view import View


def check_rollback(secret: SecretRecord, target: SecretVersion, *, is_named: bool) -> None:
    """Raise Conflict unless an operator may make `target` primary again.

    `is_named` says that the operator chose the version by its number.
    """
    what = f"version {target.number} of secret {secret.name!r}"
    repair = f"for a new value, run `{versions.rotate_command(secret)}`"
    override = f"`strongroom secret rollback {secret.name} --to {target.number}`"
    if target.revoked is not None and hook_of(secret):
        raise Conflict(f"{what} was revoked, so logins with it fail; {repair}")
    if is_named:
        return
    if target.revoked is not None:
        raise Conflict(
            f"{what} was revoked, so logins with it fail; {repair}; only if you have made it valid "
            f"again, run {override}"
        )
    if versions.has_leaked(target):
        raise Conflict(
            f"{what} {describe_leak(target)}; {repair}; only if you accept that a thief may know "
            f"it, run {override}"
        )


def check_new_pins(view: View, present: ServiceSpec | None, wanted: ServiceSpec) -> None:
    """Raise Conflict if the spec `wanted` adds a pin of a leaked or revoked version."""
    for secret, version in find_new_pins(view, present, wanted):
        if version.revoked is not None or versions.has_leaked(version):
            fault = "was revoked" if version.revoked is not None else describe_leak(version)
            raise Conflict(describe_refused_pin(secret, version, fault))


def describe_refused_pin(secret: SecretRecord, version: SecretVersion, fault: str) -> str:
    """Return the refusal of a new pin. `fault` is the predicate of a sentence about the version."""
    return (
        f"these settings pin version {version.number} of secret {secret.name!r}, which {fault}; "
        "give the settings with flags, but without that pin"
    )


def find_new_pins(
    view: View, present: ServiceSpec | None, wanted: ServiceSpec
) -> Iterator[tuple[SecretRecord, SecretVersion]]:
    """Yield the old versions that the spec `wanted` pins anew.

    Pins that the spec `present` has too are left out, so that they block no other change. So is a
    pin of the primary version, which the service would get in any case.
    """
    kept = {(file.secret_id, file.version) for file in present.references} if present else set()
    for file in wanted.references:
        if file.version is None or (file.secret_id, file.version) in kept:
            continue
        stored = view.secrets.get_intact(file.secret_id)
        version = versions.find(stored.record, file.version) if stored is not None else None
        if stored is not None and version is not None and version is not stored.record.primary:
            yield stored.record, version


def describe_leak(version: SecretVersion) -> str:
    """Return why a version counts as leaked, as the predicate of a sentence about it."""
    if version.exposed_at is None:
        return "counts as leaked after an urgent rotation"
    return describe_exposure(version.exposed_by)


def describe_exposure(holder: str) -> str:
    """Like `describe_leak`, for a value that the evicted node `holder` had."""
    if holder == FORMER_MANAGER:
        return "is exposed, because the cluster's old keys can decrypt it"
    return f"is exposed, because node {holder} had it when it was evicted"


def add_leak_warnings(
    response: LeakWarnings,
    view: View,
    principal: Principal,
    secret: SecretRecord,
    overlap_s: float | None,
    *,
    is_repeated: bool = False,
) -> None:
    """Add to a rotation's `response` whether it replaces a leaked value, and who still pins one.

    `secret` is the record before the rotation, and `overlap_s` is what the request asks for.
    `is_repeated` says that the rotation has the current value again, whose version then stays.
    """
    is_urgent = versions.is_urgent(secret, overlap_s)
    if not is_repeated and (is_urgent or versions.has_leaked(secret.primary)):
        response["replaces_leaked"] = True
    if not is_urgent:
        return
    numbers = {v.number for v in secret.versions if not (is_repeated and v is secret.primary)}
    pinning = {service.id: service for service, _ in find_pins(view, secret, numbers)}
    if pinning:
        visible, others = services_in_reach(principal, pinning.values())
        response["pinned_by"] = [service.name for service in visible]
        response["pinned_by_others"] = others


def find_pins(
    view: View, secret: SecretRecord, numbers: Collection[int]
) -> Iterator[tuple[ServiceRecord, int]]:
    """Yield (service, version number) for each pin of one of `numbers` in a current spec."""
    for stored in view.services.intact(view.service_ids_with_secret(secret.id)) if numbers else ():
        for number in versions.pinned_by(secret.id, [stored.record.spec]).intersection(numbers):
            yield stored.record, number
