"""Limits who may test whether an imported secret value is unchanged, and how often. Pure.

An imported value is stored with a *mark*, which is a keyed digest of the value. The importing
client has the key. Anyone with both the key and the mark could test guesses of the value quickly.
So the mark never leaves the store, and only a few failed comparisons are allowed. Source: ADR 0028.
"""

import hmac
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.secrets.versions import with_version
from strongroom.cluster.protocol.api.imports import MARK_BYTES
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.secrets import SecretRecord, ValueMark

MAX_MISMATCHES: Final = 10
"""How many times a client may send a wrong digest when testing a version's value.

This limits guessing. A correct digest does not reset the count.
"""


class Outcome(StrEnum):
    """The result of comparing two digests of secret values, as worded in the audit log."""

    SAME = "same"
    DIFFERENT = "different"
    EXHAUSTED = "not compared after too many mismatches"


def checked_mark(sent: bytes) -> ValueMark:
    """Validate and return the mark (keyed digest of a value) that a client sent.

    Raises InvalidRequest if the length is wrong.
    """
    if len(sent) != MARK_BYTES:
        raise InvalidRequest(f"a mark takes {MARK_BYTES} bytes, in base64")
    return ValueMark(sent)


def with_mark(secret: SecretRecord, mark: ValueMark | None) -> SecretRecord:
    """Return a copy of `secret` with `mark`, a keyed digest, stored in the primary version."""
    return with_version(secret, msgspec.structs.replace(secret.primary, mark=mark))


def may_compare(principal: Principal, secret: SecretRecord) -> bool:
    """Return whether `principal` may test whether a secret has a certain value.

    Only the operator who stored the current version may, and only while they control the secret.
    """
    is_own = secret.primary.created_by == principal.name
    return is_own and in_reach(principal, secret.labels, Level.CONTROL)


def compare(stored: ValueMark, sent: ValueMark) -> tuple[Outcome, ValueMark]:
    """Compare a client's digest of a value (`sent`) with the `stored` digest.

    Returns the outcome, and `stored` with an updated count of mismatches. The calling code must
    save the new count before it reveals the outcome to the client.
    """
    if stored.mismatches >= MAX_MISMATCHES:
        return Outcome.EXHAUSTED, stored
    if hmac.compare_digest(stored.digest, sent.digest):
        return Outcome.SAME, stored
    return Outcome.DIFFERENT, ValueMark(stored.digest, stored.mismatches + 1)


def describe_outcomes(names: Mapping[Outcome, Sequence[str]]) -> str:
    """Format the results of comparing secrets' digests for the `detail` of an audit entry.

    For example: "same: db api; different: mail".
    """
    return "; ".join(f"{outcome}: {' '.join(found)}" for outcome, found in names.items() if found)


def compared_names(detail: str) -> list[str]:
    """Return the secret names in an audit entry's `detail`, as written by `describe_outcomes`."""
    return [name for part in detail.split("; ") for name in part.partition(": ")[2].split()]
