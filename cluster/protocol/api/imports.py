"""Operations that import secret values together with a *mark*.

A mark is a keyed digest, with which the sender can later check whether a stored value is still the
same. Source: ADR 0028.

No response contains a mark.
"""

from collections.abc import Sequence
from typing import Final

from strongroom.cluster.protocol.api.declaration import Body, Written, operation
from strongroom.cluster.protocol.api.secrets import SecretCreated, SecretRotated

MARK_BYTES: Final = 32
CREATED_AT_ONCE: Final = 32
"""The maximum number of secrets that one request creates.

They must all fit into one store transaction, which is limited to 128 operations.
"""
ROTATED_AT_ONCE: Final = 16
COMPARED_AT_ONCE: Final = 50


class WithNonce(Body):
    """The base class of import requests, which adds a random `nonce` field."""

    nonce: bytes = b""
    """Random bytes that stop an attacker from testing guesses of a secret value.

    A manager accepts a repeated request id only with an identical body. Without the nonce, a thief
    of the sender's key could resend the request with a guessed value, and see whether it is
    accepted.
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
    """A fallback for secrets that have no stored mark, keyed by the secret's name.

    Each value is the id of the request that stored the primary version. Older imports embedded the
    mark in that id, so the client can check it there.
    """


@operation("POST", "/v1/imports/secrets", status=201)
def import_secrets(*, body: MarkedSecrets) -> SecretsImported:
    """Create several secrets atomically.

    Each value comes with a keyed digest (mark) for later comparison. One rejected secret fails the
    whole request. In that case, retry the secrets one by one.
    """


@operation("POST", "/v1/imports/versions")
def import_versions(*, body: MarkedValues) -> VersionsImported:
    """Rotate several secrets to new values atomically.

    Each value comes with a keyed digest (mark) for later comparison. One rejected secret fails the
    whole request. In that case, retry the secrets one by one.
    """


@operation("POST", "/v1/imports/comparisons")
def compare_marks(*, body: MarkedNames) -> MarksCompared:
    """Check whether secrets still have the values that the caller imported.

    The request has a keyed digest (mark) of each expected value. The caller must have stored the
    secret's primary version, and must still be allowed to change the secret. To prevent guessing, a
    version stops matching after 10 wrong marks.

    Send an empty list to test whether the cluster supports marks.
    """
