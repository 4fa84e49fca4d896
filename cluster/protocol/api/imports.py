"""Operations that store imported secret values, and compare a file's values with the stored ones.

No response contains a value or a digest. Source: ADR 0028.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation
from strongroom.cluster.protocol.api.secrets import SecretCreated, SecretRotated
from strongroom.cluster.protocol.value_lines import Dropped

CREATED_AT_ONCE: Final = 32
"""The maximum number of secrets that one request creates.

They must all fit into one store transaction, which is limited to 128 operations.
"""
ROTATED_AT_ONCE: Final = 16
COMPARED_AT_ONCE: Final = 50
MAX_MISSES: Final = 10
"""How many different wrong values may be compared with one version. This limits guessing."""


class Verdict(StrEnum):
    """What an imported entry means for an existing secret."""

    SAME = "same"
    """It is the current value."""
    CHANGED = "changed"
    """It may replace the current value."""
    STALE = "stale"
    """It is an earlier value that the file still has, and a rotation has replaced it."""
    ROLLED_BACK = "rolled-back"
    """It is the last imported value, whose rollout has rolled it back."""
    UNSURE = "unsure"
    """It may be stale: the secret's last import is not known, or came from a newer file."""
    LEAKED = "leaked"
    """It is a value that has leaked."""
    HOOK = "hook"
    """It is another value for a secret that only its hook changes."""
    EXHAUSTED = "exhausted"
    """It was not compared, because too many wrong values were."""
    FORBIDDEN = "forbidden"
    """It was not compared, because the caller controls no secret of this name."""


class WithNonce(Body):
    """The base class of import requests, which adds a random `nonce` field."""

    nonce: bytes = b""
    """Random bytes that stop an attacker from testing guesses of a secret value.

    A manager accepts a repeated request id only with an identical body. Without the nonce, a thief
    of the sender's key could resend the request with a guessed value, and see whether it is
    accepted.
    """


class ImportedName(Body):
    """The secret that an imported entry is for."""

    name: str
    mark: bytes = b""
    """Ignored: managers compare the values themselves."""
    file: bytes = b""
    """Up to 8 bytes that identify the entry's file, so that an unedited one is recognised."""


class ImportedSecret(ImportedName):
    """A secret to create."""

    value: bytes
    labels: Sequence[str] = ()
    """The secret's labels, each as `KEY=VALUE`."""
    confine: Sequence[str] = ()
    """Constraints that a node must satisfy to get the secret."""
    generator: str = ""
    """The kind of value that a manager once generated for the secret, if an export says so."""
    length: int = 0


class ImportedEntry(ImportedName):
    """What an import knows about an entry for an existing secret, apart from its value."""

    named: bool = False
    """Whether the user asked for this entry in particular, so that it may undo a rotation."""
    dropped: Sequence[Dropped] = ()
    """What the sender removed from the value's line: `bom`, `cr` or `lf`.

    If the current value has these bytes too, and is otherwise equal, it counts as the same.
    """


class ImportedValue(ImportedEntry):
    """A new value for an existing secret."""

    value: bytes


class ComparedValue(ImportedEntry):
    """A value to compare with that of an existing secret."""

    value: bytes = b""
    """Without a value, the entry is ignored."""


class ImportedSecrets(WithNonce):
    """A request to import between 1 and 32 new secrets."""

    secrets: Sequence[ImportedSecret]


class ImportedValues(WithNonce):
    """New values for 1 to 16 secrets."""

    secrets: Sequence[ImportedValue]


class Comparisons(WithNonce):
    """A request to compare values with those of up to 50 distinct secrets."""

    secrets: Sequence[ComparedValue]
    remember: bool = False
    """Whether an entry that equals the current value counts as the last imported one from now on.

    An import sets this, and its dry run does not.
    """


class SecretsImported(Written):
    """The new secrets, in the order of the request."""

    secrets: list[SecretCreated]


class VersionsImported(Written):
    """The new primary versions, in the order of the request."""

    secrets: list[SecretRotated]


class Comparison(TypedDict):
    """What one imported entry means for its secret."""

    name: str
    verdict: str
    """`same` as the current value; `changed`, so it may replace that; or else why it must not.

    `stale` and `rolled-back`: it is an earlier value, which was replaced or rolled back.
    `unsure`: the secret was rotated by other means, and its last import is not known; or the entry
    is unedited, and another file has replaced its value. `leaked`: the value has leaked. `hook`:
    only its hook changes the secret. `exhausted` and `forbidden`: it was not compared, after too
    many wrong values or for lack of control.
    """
    version: NotRequired[int]
    """With `rolled-back`, the version that had the value."""
    leak: NotRequired[str]
    """With `leaked`, the reason, as the predicate of a sentence about the value."""
    store_again: NotRequired[bool]
    """With `same` and a named entry: storing it would replace a lost or revoked version."""


class ValuesCompared(Written):
    """The result of comparing imported entries with the secrets' values."""

    same: list[str]
    """The secrets whose primary version has the value in the request."""
    request_ids: dict[str, str]
    """Always empty."""
    secrets: list[Comparison]
    """One result for each entry that has a value, in the order of the request."""


@operation("POST", "/v1/imports/secrets", status=201)
def import_secrets(*, body: ImportedSecrets) -> SecretsImported:
    """Create several secrets atomically.

    Each secret remembers its value as the last imported one. One rejected secret fails the whole
    request. In that case, retry the secrets one by one.
    """


@operation("POST", "/v1/imports/versions")
def import_versions(*, body: ImportedValues) -> VersionsImported:
    """Rotate several secrets to new values atomically.

    An entry that is not `named` is compared first, and refused unless its verdict is `same` or
    `changed`. One rejected secret fails the whole request. In that case, retry the secrets one by
    one.
    """


@operation("POST", "/v1/imports/comparisons")
def compare_values(*, body: Comparisons) -> ValuesCompared:
    """Find out what importing each value would mean, without storing it.

    The caller must control the secret. To prevent guessing, a version is no longer compared after
    10 different wrong values.
    """
