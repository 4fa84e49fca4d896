"""Operations that import secret values together with a *mark*.

A mark is a keyed digest, with which the sender can later check whether a stored value is still the
same. Source: ADR 0028.

All operations need store format 3. No response contains a mark.
"""

from collections.abc import Sequence
from typing import Final

from strongroom.cluster.protocol.api.declaration import Body, Written, operation
from strongroom.cluster.protocol.api.secrets import SecretCreated, SecretRotated

MARK_BYTES: Final = 32
CREATED_AT_ONCE: Final = 32
"""The maximum number of secrets that one request creates.

Each secret takes three of the 128 operations that a transaction may have.
"""
ROTATED_AT_ONCE: Final = 16
COMPARED_AT_ONCE: Final = 50


class WithNonce(Body):
    """The base of requests with marks."""

    nonce: bytes = b""
    """Random bytes that make the request impossible to guess.

    Without them, a thief of the sender's key could reuse the request's id with a guessed value, and
    the manager would reveal whether the two requests are the same.
    """


class MarkedName(Body):
    """A secret's name with the mark of a value."""

    name: str
    mark: bytes
    """32 bytes that nobody can compute without the sender's key, such as an HMAC of the value."""


class MarkedValue(MarkedName):
    """A value for a secret."""

    value: bytes


class MarkedSecret(MarkedValue):
    """A new secret."""

    labels: Sequence[str] = ()
    """The secret's labels, each as `KEY=VALUE`."""
    confine: Sequence[str] = ()
    """Constraints that a node must satisfy to get the secret."""


class MarkedSecrets(WithNonce):
    """1 to 32 new secrets."""

    secrets: Sequence[MarkedSecret]


class MarkedValues(WithNonce):
    """New values for 1 to 16 secrets."""

    secrets: Sequence[MarkedValue]


class MarkedNames(WithNonce):
    """Up to 50 marks to compare, each for another secret."""

    secrets: Sequence[MarkedName]


class SecretsImported(Written):
    """The new secrets, in the order of the request."""

    secrets: list[SecretCreated]


class VersionsImported(Written):
    """The new primary versions, in the order of the request."""

    secrets: list[SecretRotated]


class MarksCompared(Written):
    """What is known of the primary versions that the caller stored."""

    same: list[str]
    """The secrets whose primary version has the given mark."""
    request_ids: dict[str, str]
    """For each secret whose primary version was stored without a mark, the id of that request."""


@operation("POST", "/v1/imports/secrets", status=201)
def import_secrets(*, body: MarkedSecrets) -> SecretsImported:
    """Create secrets whose values have marks: all of them, or none. After a refusal, send each by
    itself."""


@operation("POST", "/v1/imports/versions")
def import_versions(*, body: MarkedValues) -> VersionsImported:
    """Rotate secrets to values with marks: all of them, or none. After a refusal, send each by
    itself."""


@operation("POST", "/v1/imports/comparisons")
def compare_marks(*, body: MarkedNames) -> MarksCompared:
    """Compare marks with those of primary versions that the caller stored and still controls. After
    10 mismatches a version's mark matches nothing. An empty list changes nothing, and shows whether
    the cluster takes marks."""
