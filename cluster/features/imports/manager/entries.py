"""Compares one imported entry with its secret.

This module opens the stored value and computes digests. The rules `comparisons` and `imports` say
what may be revealed, and what the entry means. Source: ADR 0028.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from strongroom.cluster.control.operations import repeated_values
from strongroom.cluster.control.operations.exposed_values import ExposedValues, is_among
from strongroom.cluster.control.policy import Principal, hook_of
from strongroom.cluster.control.rules.secrets import comparisons, imports
from strongroom.cluster.control.rules.secrets.comparisons import Outcome
from strongroom.cluster.protocol.api.imports import Comparison, Verdict
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.value_lines import Dropped
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.sealed_store import SealedStore

_REFUSALS: Final = {
    Verdict.STALE: "is an earlier one, which a rotation has replaced",
    Verdict.ROLLED_BACK: "was rolled back after it was last imported",
    Verdict.UNSURE: "may be stale, because the secret was set by other means, or from another file",
    Verdict.EXHAUSTED: "was not compared, because too many wrong values were",
}


class Entry(NamedTuple):
    """An imported value for an existing secret. The fields are those of `api.ImportedValue`."""

    name: str
    value: SecretBytes
    is_named: bool = False
    dropped: Sequence[Dropped] = ()
    file: bytes = b""


def as_stored(store: SealedStore, secret: SecretRecord, entry: Entry) -> Entry:
    """Return `entry` with its dropped bytes put back, if that gives the current value."""
    value = repeated_values.as_stored(store, secret, entry.value, entry.dropped)
    return entry._replace(value=value, dropped=())


def compare(
    store: SealedStore, principal: Principal, secret: SecretRecord, entry: Entry
) -> tuple[Outcome, Comparison, SecretRecord]:
    """Return the outcome for the audit log, the response, and the record with any miss counted.

    Commit the record before the caller learns anything of the response.
    """
    result = _judge(store, principal, secret, as_stored(store, secret, entry))
    digest = ExposedValues(store).compute_digest(entry.value)
    outcome, after = comparisons.count(secret, digest, is_same=result["verdict"] == Verdict.SAME)
    if outcome is Outcome.EXHAUSTED:
        result = {"name": entry.name, "verdict": Verdict.EXHAUSTED}
    return outcome, result, after


def is_counted(store: SealedStore, secret: SecretRecord, entry: Entry) -> bool:
    """Return whether an earlier comparison has counted `entry` as a miss."""
    return comparisons.is_counted(secret, ExposedValues(store).compute_digest(entry.value))


def with_note(
    store: SealedStore, secret: SecretRecord, entry: Entry, verdict: Verdict
) -> SecretRecord:
    """Return `secret` after a real import has got this `verdict` for `entry`."""
    digest = ExposedValues(store).compute_digest(entry.value)
    return imports.remember(secret, verdict, digest, entry.file, store.cluster.first_version)


def check_is_edit(
    store: SealedStore, principal: Principal, secret: SecretRecord, entry: Entry
) -> bool:
    """Return whether an entry that has been compared differs from the current value.

    Raises Conflict if it is or may be stale. The rotation itself refuses a leak or a hook.
    """
    verdict = Verdict.EXHAUSTED
    if not comparisons.is_exhausted(secret):
        verdict = Verdict(_judge(store, principal, secret, entry)["verdict"])
    if verdict in _REFUSALS:
        raise Conflict(
            f"the imported value for secret {secret.name!r} {_REFUSALS[verdict]}; update or remove "
            f"the entry; to store it anyway, enter it with `strongroom secret rotate {secret.name}`"
        )
    return verdict is not Verdict.SAME


def _judge(
    store: SealedStore, principal: Principal, secret: SecretRecord, entry: Entry
) -> Comparison:
    exposed, last = ExposedValues(store), secret.last_import
    leak = exposed.explain_leak(principal, secret, entry.value, is_import=True)
    digests = exposed.list_digests(entry.value)
    facts = imports.Facts(
        is_named=entry.is_named,
        is_current=repeated_values.is_current(store, secret, entry.value),
        is_last_import=last is not None and is_among(last.digest, digests),
        is_unedited=is_among(imports.find_digest(secret, entry.file), digests),
        has_leaked=bool(leak),
        may_have_lost_version=repeated_values.may_be_outdated(store, secret),
    )
    verdict = imports.judge(secret, facts, store.cluster.first_version)
    result: Comparison = {"name": entry.name, "verdict": verdict}
    if verdict is Verdict.ROLLED_BACK and last is not None:
        result["version"] = last.version
    elif verdict is Verdict.LEAKED:
        result["leak"] = leak
    elif verdict is Verdict.SAME and entry.is_named and not hook_of(secret):
        result["store_again"] = not repeated_values.is_repeated(store, secret, entry.value)
    return result
