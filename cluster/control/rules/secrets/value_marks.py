"""Decides who may compare the *mark*, a keyed digest, of an imported value, and how often. Pure.

A mark is cheap to compute, so whoever has the importer's key could test guesses of the value
against it. Therefore it never leaves the store, and only a few comparisons may fail. Source: ADR
0028.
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
"""The most failed comparisons in the whole life of a version. A match does not reset the count."""


class Outcome(StrEnum):
    """The result of a comparison, in the words of the audit."""

    SAME = "same"
    DIFFERENT = "different"
    EXHAUSTED = "not compared after too many mismatches"


def checked_mark(sent: bytes) -> ValueMark:
    """Return a mark that a client sent. Raises InvalidRequest."""
    if len(sent) != MARK_BYTES:
        raise InvalidRequest(f"a mark takes {MARK_BYTES} bytes, in base64")
    return ValueMark(sent)


def with_mark(secret: SecretRecord, mark: ValueMark | None) -> SecretRecord:
    """Return `secret` with the mark on its primary version."""
    return with_version(secret, msgspec.structs.replace(secret.primary, mark=mark))


def may_compare(principal: Principal, secret: SecretRecord) -> bool:
    """Return whether the caller stored the primary version, and still controls the secret."""
    is_own = secret.primary.created_by == principal.name
    return is_own and in_reach(principal, secret.labels, Level.CONTROL)


def compare(stored: ValueMark, sent: ValueMark) -> tuple[Outcome, ValueMark]:
    """Compare two marks; return the outcome and the mark with its updated count of mismatches.

    The caller must store that mark before it reveals the outcome.
    """
    if stored.mismatches >= MAX_MISMATCHES:
        return Outcome.EXHAUSTED, stored
    if hmac.compare_digest(stored.digest, sent.digest):
        return Outcome.SAME, stored
    return Outcome.DIFFERENT, ValueMark(stored.digest, stored.mismatches + 1)


def describe_outcomes(names: Mapping[Outcome, Sequence[str]]) -> str:
    """Return the detail of a comparison's audit entry."""
    return "; ".join(f"{outcome}: {' '.join(found)}" for outcome, found in names.items() if found)


def compared_names(detail: str) -> list[str]:
    """Return the names of the secrets in a detail that `describe_outcomes` wrote."""
    return [name for part in detail.split("; ") for name in part.partition(": ")[2].split()]
