"""Records of secrets and configs, and of the automatic rotations of secrets.

A secret's description is listed, logged and shown all the time, and its value must be in none of
these. So they are separate records. A `SecretRecord` has the name and the list of versions, and no
field for a value. Each version's value is a `SecretValueRecord`, which stays sealed in memory.

A rotation adds a version, which becomes *primary*: the one that tasks get. The one before stays
*active* while it is still needed, and is then *retired* and no longer issued. A *hook* is a program
that changes the credential at a *third party*, such as a database, and revokes the old one there.

A config is delivered like a secret, but operators can read it. It has its own kind, so that a
lookup of configs never returns a secret, or the reverse.
"""

from enum import StrEnum

import msgspec

from strongroom.cluster.protocol.ids import RolloutId, SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.services import FailureAction


class VersionState(StrEnum):
    """The states of a secret version. Exactly one version is primary."""

    PRIMARY = "primary"
    ACTIVE = "active"
    RETIRED = "retired"


class HookCheck(msgspec.Struct, frozen=True):
    """Whether a manager verified a hook's result by trying to log in at the third party."""

    checked: bool
    reason: str = ""
    """Why the result was not verified."""


class Revoked(msgspec.Struct, frozen=True):
    """A hook's successful revocation of a version."""

    at: float
    check: HookCheck
    open_sessions: int | None = None
    """Sessions that were still open and may have logged in with the version; None: unknown."""


class OwedRevocation(msgspec.Struct, frozen=True):
    """A pending revocation: the version is not primary, but the third party may still accept it."""

    version: VersionNumber
    hook: str
    operation: str
    """The operation id that is passed to the hook; it is the same in every attempt."""
    successor: VersionNumber | None = None
    """The version that the third party accepts instead; None: the hook has confirmed none yet."""
    is_rollback: bool = False
    """Whether a failed rotation created the version, so that the hook's action is `rollback`."""
    attempts: int = 0
    next_try_at: float = 0.0
    error: str = ""
    """Why the last attempt failed."""
    is_by_hand: bool = False
    """Whether no rotation handles this revocation, as after a manual value or a rollback."""


class QueuedRotation(msgspec.Struct, frozen=True):
    """A requested rotation that starts after the open one; fields as in `RotationRecord`."""

    operation: str
    generator: str
    requested_at: float
    requested_by: str
    request_id: str
    length: int = 0
    overlap_s: float | None = None
    on_failure: FailureAction | None = None


class ValueMark(msgspec.Struct, frozen=True):
    """A digest by which an operator recognises a value that they imported; never returned."""

    digest: bytes
    mismatches: int = 0
    """How many comparisons with it have failed."""

    def __repr__(self) -> str:
        # The digest is no key, but it is derived from the value.
        return f"ValueMark(mismatches={self.mismatches})"


class SecretVersion(msgspec.Struct, frozen=True, omit_defaults=True):
    """A version's metadata, without a field for the value."""

    number: VersionNumber
    state: VersionState
    size: int
    created_at: float
    created_by: str
    retire_at: float | None = None
    """When an active version retires; None: when nothing needs it any more."""
    expires_at: float | None = None
    """When the credential itself expires, as set by the operator; only causes warnings."""
    warned: str = ""
    """The last warning about `expires_at`: "expiring" or "expired"."""
    destroyed: bool = False
    """Whether the value was deleted, so that a rollback to it is impossible."""
    left_turn: int = 0
    """The position, from 1, in the order in which versions stopped being primary.

    It is 0 for a version that is primary or never was. Version numbers do not give this order after
    a rollback.
    """
    taken_back: bool = False
    """Whether a rollback replaced this version; later rollbacks then skip it by default."""
    exposed_at: float | None = None
    """When a node that had it was evicted as compromised; a live version must then be rotated."""
    exposed_by: str = ""
    """The name of the evicted node, or `FORMER_MANAGER` after a restore with new authorities."""
    request_id: str = ""
    """Id of the request that created it or made it primary again; empty if a manager did so itself,
    or if it is no longer issued."""
    revoked: Revoked | None = None
    public_key: str = ""
    """The public half of a private key that a manager generated."""
    mark: ValueMark | None = None
    """The digest by which an import recognises the value. Format 3.

    It is set only while the version is primary, so that it never outlives the value.
    """


class RotationSchedule(msgspec.Struct, frozen=True):
    """How new versions of a secret are generated automatically."""

    every_s: float
    """The time between two rotations; 0 if the secret is rotated only on request."""
    generator: str
    """"password", "hex", "rsa" or "ed25519"."""
    length: int = 0
    """Characters of a password or hex, bits of an rsa key; 0: the generator's default."""
    hook: str = ""
    """Name of the hook that changes the credential at the third party first."""
    next_at: float | None = None
    """When the next rotation begins; None: on request."""


class VersionedRecord(Record, frozen=True, kw_only=True):
    """Metadata of a secret or config, which references point to; id is a SecretId."""

    name: str
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    versions: tuple[SecretVersion, ...]
    created_at: float
    updated_at: float

    @property
    def primary(self) -> SecretVersion:
        """The primary version."""
        return next(version for version in self.versions if version.state is VersionState.PRIMARY)

    @property
    def before_primary(self) -> SecretVersion | None:
        """The previous primary version: see `before`."""
        return self.before(self.primary)

    def before(self, version: SecretVersion) -> SecretVersion | None:
        """Return the version that was primary before `version`, in any state.

        Ignores later versions that were rolled back from.
        """
        earlier = (
            candidate
            for candidate in self.versions
            if candidate.left_turn
            and candidate.number < version.number
            and (candidate.left_turn < version.left_turn or not version.left_turn)
        )
        return max(earlier, key=lambda candidate: candidate.left_turn, default=None)


class SecretRecord(VersionedRecord, frozen=True, kw_only=True, omit_defaults=True):
    """A secret's metadata. Numbers are never reused."""

    kind = Kind.SECRET
    next_number: int
    keep: int = 1
    """How many retired versions keep their values, for a rollback."""
    overlap_s: float = 0.0
    """How long a rotation keeps the previous version active by default."""
    schedule: RotationSchedule | None = None
    queued: QueuedRotation | None = None
    revocations: tuple[OwedRevocation, ...] = ()
    """The versions that a hook has yet to revoke. Their values are retained, whatever `keep`
    says."""
    other_passwords: tuple[str, ...] = ()
    """Descriptions, never values, of the account's other passwords at the last revocation."""
    confined_to: tuple[str, ...] = ()
    """Constraints that a node must satisfy to get any version. Format 3."""
    owner_decides: bool = False
    """Whether other teams' services have no say in this secret's rotations.

    See `control.rules.secrets.ownership`.
    """


class ConfigRecord(VersionedRecord, frozen=True, kw_only=True, omit_defaults=True):
    """A config's metadata. It always has one version: changed content needs a new config."""

    kind = Kind.CONFIG
    template: tuple[str, ...] | None = None
    """The names of the secrets that this template inserts; None if the config is no template."""
    template_configs: tuple[str, ...] = ()
    """The names of the configs that this template inserts."""


class SecretValueRecord(Record, frozen=True, kw_only=True):
    """The value of one version of a secret or a config; id is `value_id()`.

    Stays sealed in memory until it is issued or a config is read.
    """

    kind = Kind.SECRET_VALUE
    value: SecretBytes


def value_id(secret_id: SecretId, version: VersionNumber) -> str:
    """Return the record id of a version's value."""
    return f"{secret_id}/{version}"


class RotationStep(StrEnum):
    """The next step of a rotation."""

    GENERATE = "generate"
    PREPARE = "prepare"
    PUSH = "push"
    CONFIRM = "confirm"
    RETIRE = "retire"
    REVERT = "revert"
    """The third party did not confirm: the previous version becomes primary again."""
    ROLLBACK = "rollback"
    """The third party revokes the new credential."""
    DONE = "done"
    FAILED = "failed"


class RotationRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """One rotation; id is the operation id passed to hooks, the same in every attempt.

    Before the push step only this record contains the new version, so it cannot be referred to or
    issued.
    """

    kind = Kind.ROTATION
    secret_id: SecretId
    name: str
    """Name of the secret."""
    generator: str
    length: int = 0
    hook: str = ""
    previous: VersionNumber
    """The version that was primary when the rotation began."""
    version: VersionNumber | None = None
    """The new version, once its value is stored."""
    size: int = 0
    step: RotationStep = RotationStep.GENERATE
    attempts: int = 0
    """How often the hook was called in this step."""
    next_try_at: float = 0.0
    error: str = ""
    """Why the rotation or its last attempt failed. It never contains a hook's output."""
    rollout: RolloutId | None = None
    """The rollout that delivers the new version."""
    started_at: float
    started_by: str
    finished_at: float | None = None
    request_id: str = ""
    """The id for audit entries: that of the starting request, or else the rotation's own id."""
    overlap_s: float | None = None
    """How long the previous version stays active; None: the secret's own overlap."""
    on_failure: FailureAction | None = None
    """What the rollout does when a task fails; overrides the services' update policies."""
    login: HookCheck | None = None
    """Whether a login with the new version was verified; None until the hook has succeeded."""
    public_key: str = ""
    """The public key of the new version, if that is a generated private key."""
    exposed_at: float | None = None
    """When all keys of the cluster were replaced, if the new value was stored before that."""
