"""Limits who may ask whether a secret has a certain value, and how often. Pure.

An import must know which entries are unchanged, but every answer confirms or refutes a guess of a
value that nobody may read. So only those who control a secret may ask, each answer is audited, and
a version is no longer compared after `MAX_MISSES` wrong values. A script offers the same stale
value at every run, so the version remembers its misses, and each counts once. Source: ADR 0028.
"""

import hmac
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.secrets.versions import with_version
from strongroom.cluster.protocol.api.imports import MAX_MISSES
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.secrets import Misses, SecretRecord

_MISS_BYTES: Final = 8
"""How much of a digest is stored. Without its key, nobody can search for a collision."""


class Outcome(StrEnum):
    """The result of comparing a value with a secret's, as worded in the audit log."""

    SAME = "same"
    DIFFERENT = "different"
    EXHAUSTED = "not compared after too many mismatches"


def may_compare(principal: Principal, secret: SecretRecord) -> bool:
    """Return whether `principal` may test whether a secret has a certain value."""
    return in_reach(principal, secret.labels, Level.CONTROL)


def is_exhausted(secret: SecretRecord) -> bool:
    """Return whether the secret's current value is no longer compared."""
    return len(_get_misses(secret)) > MAX_MISSES


def is_counted(secret: SecretRecord, digest: bytes) -> bool:
    """Return whether the value with this keyed `digest` has been counted as a miss."""
    return any(hmac.compare_digest(digest[:_MISS_BYTES], miss) for miss in _get_misses(secret))


def count(secret: SecretRecord, digest: bytes, *, is_same: bool) -> tuple[Outcome, SecretRecord]:
    """Count the comparison of a value, whose keyed digest is `digest`, with the current value.

    Returns what the caller may be told, and the record to commit before that. A match does not
    lower the count.
    """
    if is_exhausted(secret):
        return Outcome.EXHAUSTED, secret
    misses = _get_misses(secret)
    # The last miss that is allowed can be repeated, as by the real run after a dry run. Any other
    # value then ends all comparisons, or else guesses of the missed values would have no limit.
    if not is_counted(secret, digest) and (not is_same or len(misses) == MAX_MISSES):
        secret = _with_misses(secret, Misses((*misses, digest[:_MISS_BYTES])))
    if is_exhausted(secret):
        return Outcome.EXHAUSTED, secret
    return Outcome.SAME if is_same else Outcome.DIFFERENT, secret


def without_misses(secret: SecretRecord) -> SecretRecord:
    """Return `secret` with a new count, for a caller who has shown that they know the value."""
    return _with_misses(secret, None)


def describe_outcomes(names: Mapping[Outcome, Sequence[str]]) -> str:
    """Format the results of comparing secrets' values for the `detail` of an audit entry.

    For example: "same: db api; different: mail".
    """
    return "; ".join(f"{outcome}: {' '.join(found)}" for outcome, found in names.items() if found)


def _get_misses(secret: SecretRecord) -> tuple[bytes, ...]:
    return secret.primary.misses.digests if secret.primary.misses is not None else ()


def _with_misses(secret: SecretRecord, misses: Misses | None) -> SecretRecord:
    return with_version(secret, msgspec.structs.replace(secret.primary, misses=misses))
