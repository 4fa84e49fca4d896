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

The request runs as one store transaction, which is limited to 128 operations. Creating a secret
takes three operations.
"""
ROTATED_AT_ONCE: Final = 16
COMPARED_AT_ONCE: Final = 50


class WithNonce(Body):
    """The base class of import requests, which adds a random `nonce` field."""

    nonce: bytes = b""
    """Random bytes that make the request's body impossible to guess.

    An attacker with the sender's private key could repeat the request, with the same request id and
    a guessed secret value. A manager accepts a repetition only if the body is identical, so success
    would confirm the guess. With a nonce, the attacker cannot reproduce the body.
    """


class MarkedName(Body):
    """A secret's name, with a keyed digest (`mark`) of a value for that secret."""

    name: str
    mark: bytes
    """A 32-byte digest of the secret value, such as an HMAC, that only the sender can compute."""


class MarkedValue(MarkedName):
    """A new value for the named secret, with a keyed digest (`mark`) of the value."""

    value: bytes


class MarkedSecret(MarkedValue):
    """A secret to create, with a keyed digest (`mark`) of its value."""

    labels: Sequence[str] = ()
    """The secret's labels, each as `KEY=VALUE`."""
    confine: Sequence[str] = ()
    """Constraints that a node must satisfy to get the secret."""


class MarkedSecrets(WithNonce):
    """A request to import between 1 and 32 new secrets."""

    secrets: Sequence[MarkedSecret]


class MarkedValues(WithNonce):
    """New values for 1 to 16 secrets."""

    secrets: Sequence[MarkedValue]


class MarkedNames(WithNonce):
    """A request to check whether up to 50 distinct secrets have the expected values.

    Each entry has a secret's name, and a keyed digest (mark) of the expected value.
    """

    secrets: Sequence[MarkedName]


class SecretsImported(Written):
    """The new secrets, in the order of the request."""

    secrets: list[SecretCreated]


class VersionsImported(Written):
    """The new primary versions, in the order of the request."""

    secrets: list[SecretRotated]


class MarksCompared(Written):
    """The result of checking whether secrets still have the values that the caller stored."""

    same: list[str]
    """The secrets whose primary version matches the value digest (mark) in the request."""
    request_ids: dict[str, str]
    """Request ids for the secrets that could not be compared, because they have no stored mark.

    Each key is a secret's name. The value is the id of the request that stored the secret's primary
    version. An older import may have embedded a mark in that id, which the client can check.
    """


@operation("POST", "/v1/imports/secrets", status=201)
def import_secrets(*, body: MarkedSecrets) -> SecretsImported:
    """Create several secrets atomically.

    Each value comes with a keyed digest (mark) for later comparison. If the request is rejected,
    retry each secret in a separate request.
    """


@operation("POST", "/v1/imports/versions")
def import_versions(*, body: MarkedValues) -> VersionsImported:
    """Rotate several secrets to new values atomically.

    Each value comes with a keyed digest (mark) for later comparison. If the request is rejected,
    retry each secret in a separate request.
    """


@operation("POST", "/v1/imports/comparisons")
def compare_marks(*, body: MarkedNames) -> MarksCompared:
    """Check whether secrets still have the values that the caller imported.

    Each keyed digest (mark) in the request is compared with the mark of the secret's primary
    version. The caller must have stored that version and must still be allowed to change the
    secret. After 10 mismatches, a version's mark never matches again. An empty list has no effect,
    and can be used to test whether the cluster supports marks.
    """
