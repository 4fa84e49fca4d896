"""Records of secrets and configs, and of the automatic rotations of secrets.

A secret's metadata is often listed and logged, but its value must never be. So metadata and values
are separate records. A `SecretRecord` has the name and the list of versions, and no field for a
value. Each version's value is a `SecretValueRecord`, which stays sealed in memory.

A rotation adds a version and makes it *primary*, which means that tasks get this version. The
previous version stays *active* while it is still needed, and is then *retired* and no longer sent
to nodes. A *hook* is a program that sets the new credential at a *third party*, such as a database,
and revokes the old credential there.

A config is delivered like a secret, but operators can read its value. Configs are a separate kind
of record, so that a lookup cannot confuse a config with a secret.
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
    """Says whether a test login confirmed that a hook's password change took effect."""

    checked: bool
    reason: str = ""
    """Why the hook's result was not verified with a test login."""


class Revoked(msgspec.Struct, frozen=True):
    """A hook's successful revocation of a version."""

    at: float
    check: HookCheck
    open_sessions: int | None = None
    """How many connections to the third party were open after the revocation; None if unknown.

    Some of them may have logged in with the revoked password, and still have access.
    """


class OwedRevocation(msgspec.Struct, frozen=True):
    """A revocation that is still to be done.

    `version` has been replaced, but the third party may accept it until `hook` revokes it there.
    """

    version: VersionNumber
    hook: str
    operation: str
    """An id for this revocation. The hook gets the same id on every retry."""
    successor: VersionNumber | None = None
    """The version that the third party accepts in place of `version`.

    None until the hook has confirmed that a replacement works.
    """
    is_rollback: bool = False
    """True if `version` is the new version of a rotation that failed.

    The hook is then called with the action `rollback` instead of `retire`.
    """
    attempts: int = 0
    next_try_at: float = 0.0
    error: str = ""
    """Why the last attempt to revoke the version failed."""
    is_by_hand: bool = False
    """True if no automatic rotation is responsible for this revocation yet.

    That is the case after an operator supplies a new value by hand, or rolls back.
    """


class QueuedRotation(msgspec.Struct, frozen=True):
    """A requested rotation of a secret that waits for the running rotation to end.

    See `RotationRecord` for the fields.
    """

    operation: str
    generator: str
    requested_at: float
    requested_by: str
    request_id: str
    length: int = 0
    overlap_s: float | None = None
    on_failure: FailureAction | None = None


class ValueMark(msgspec.Struct, frozen=True):
    """What store formats 3 to 8 kept of an imported value. Only its presence is read."""

    digest: bytes
    mismatches: int = 0

    def __repr__(self) -> str:
        return "ValueMark()"


class Misses(msgspec.Struct, frozen=True):
    """Shortened keyed digests of the wrong values that were compared with a version."""

    digests: tuple[bytes, ...]

    def __repr__(self) -> str:
        return f"Misses({len(self.digests)})"


class ImportedFile(msgspec.Struct, frozen=True):
    """The value that one file had for a secret when it was last imported."""

    path_digest: bytes
    """Identifies the file. The importing command computes it."""
    digest: bytes
    """From `Keyring.value_digest`."""

    def __repr__(self) -> str:
        return "ImportedFile()"


class LastImport(msgspec.Struct, frozen=True):
    """The value that an import last had for a secret. The API never returns its digest."""

    digest: bytes
    """From `Keyring.value_digest`. It outlasts the value, which a stale file may still have."""
    version: VersionNumber
    """The version that had the value."""
    first_version: int
    """The cluster's `first_version` at that import. Every restore raises that number."""
    files: tuple[ImportedFile, ...] = ()
    """The files from which the secret was imported most recently, the latest first."""

    def __repr__(self) -> str:
        return f"LastImport(version={self.version})"


class LeakedDigest(msgspec.Struct, frozen=True):
    """The keyed digest of a leaked value (`Keyring.value_digest`). The API never returns it."""

    digest: bytes

    def __repr__(self) -> str:
        return "LeakedDigest()"


class Generation(msgspec.Struct, frozen=True):
    """How a secret's value was generated. See `RotationSchedule` for the fields."""

    generator: str
    length: int = 0


class SecretVersion(msgspec.Struct, frozen=True, omit_defaults=True):
    """The metadata of one version of a secret. The value is stored separately."""

    number: VersionNumber
    state: VersionState
    size: int
    created_at: float
    created_by: str
    retire_at: float | None = None
    """When this active version will be retired; None to retire it once it is no longer needed."""
    expires_at: float | None = None
    """When the credential expires, according to the operator. This is used only for warnings."""
    warned: str = ""
    """The last warning about `expires_at`: "expiring" or "expired"."""
    destroyed: bool = False
    """Whether this version's value was deleted, which rules out a rollback to this version."""
    left_turn: int = 0
    """Numbers the secret's versions in the order in which they stopped being primary.

    The count starts at 1. It is 0 if this version is primary now, or never was. Version numbers
    cannot give this order, because a rollback makes an old version primary again.
    """
    taken_back: bool = False
    """Whether this version failed, and was replaced or undone.

    A later rollback does not return to such a version, unless the operator names it.
    """
    exposed_at: float | None = None
    """When a node that had this version was evicted as compromised.

    If the version is still in use, the secret must be rotated.
    """
    exposed_by: str = ""
    """The name of the evicted node that had this version.

    If `backup restore --new-authorities` marked the version as exposed, a manager is suspected
    instead. The value is then `FORMER_MANAGER`.
    """
    request_id: str = ""
    """The id of the request that last made this version primary.

    Empty if a manager did so automatically. Cleared once the version is no longer sent to nodes.
    """
    revoked: Revoked | None = None
    public_key: str = ""
    """The matching public key, if this version's value is a private key generated by a manager."""
    mark: ValueMark | None = None
    """Set if an earlier release imported this version, and it has stayed primary since."""
    has_failed: bool = False
    """Whether a program was failing with this version when it was last replaced."""
    leaked: bool = False
    """Whether an urgent rotation followed this version. Nothing clears the mark."""
    leaked_digest: LeakedDigest | None = None
    """Recognises a leaked value if it is stored again, even after this version is destroyed."""
    outlasted_turn: int = 0
    """If later versions retired before this one, as with a pin, their highest `left_turn`."""
    misses: Misses | None = None
    """Limits the guesses of this version's value; see `rules.secrets.comparisons`."""
    generated_as: Generation | None = None
    """How a manager generated the value; None if somebody gave it, and in old records."""


class RotationSchedule(msgspec.Struct, frozen=True):
    """How new versions of a secret are generated automatically."""

    every_s: float
    """The time between two rotations; 0 if the secret is rotated only on request."""
    generator: str
    """The type of value to generate: "password", "hex", "rsa" or "ed25519"."""
    length: int = 0
    """The length of the generated value; 0 for the generator's default.

    The unit is characters for a password or hex string, and bits for an RSA key.
    """
    hook: str = ""
    """The name of the hook that sets each new value at the third party before tasks get it."""
    next_at: float | None = None
    """When the next rotation begins; None if the secret is rotated only on request."""


class VersionedRecord(Record, frozen=True, kw_only=True):
    """The base class for the metadata of a secret or config. The id is a `SecretId`."""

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
        """The version that was primary before the current primary version, or None."""
        return self.before(self.primary)

    def before(self, version: SecretVersion) -> SecretVersion | None:
        """Return the version that was primary before `version`, even if it is retired now.

        Only lower version numbers count. For example, after a rollback from version 3 to 2, the
        version before 2 is 1.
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
    """A secret's metadata. The secret's version numbers are never reused."""

    kind = Kind.SECRET
    next_number: int
    keep: int = 1
    """How many retired versions keep their values, for a rollback.

    A new secret gets `versions.DEFAULT_KEEP`. The default here is what older records mean.
    """
    keep_is_default: bool | None = None
    """False if an operator chose `keep`; None in old records, which do not tell."""
    overlap_s: float = 0.0
    """How long a rotation keeps the previous version active by default."""
    schedule: RotationSchedule | None = None
    queued: QueuedRotation | None = None
    revocations: tuple[OwedRevocation, ...] = ()
    """The versions that a hook has yet to revoke.

    Their values are retained regardless of `keep`.
    """
    other_passwords: tuple[str, ...] = ()
    """Descriptions of additional passwords that the third party accepts for the same account.

    The hook found these passwords at its last revocation or test. A description never contains a
    password.
    """
    other_passwords_tested_at: float | None = None
    """When a test of the hook last wrote `other_passwords`; None if none has."""
    confined_to: tuple[str, ...] = ()
    """The constraints that a node must satisfy to get this secret."""
    owner_decides: bool = False
    """Whether only the services of the secret's owners can delay or stop its rotation.

    A team can have the right to use a secret without owning it. If this field is true, rotations
    ignore that team's update policies and health checks. See `control.rules.secrets.ownership`.
    """

    @property
    def generated_as(self) -> Generation | None:
        """How the primary version was generated, or else the newest one that was not undone."""
        newest_first = (version for version in reversed(self.versions) if not version.taken_back)
        known = (version.generated_as for version in (self.primary, *newest_first))
        return next(filter(None, known), None)

    last_import: LastImport | None = None
    """Tells a stale entry from an edited one; see `rules.secrets.imports`."""

    def is_imported(self, version: SecretVersion) -> bool:
        """Return whether `version` is primary, and has the value of the last import."""
        if self.last_import is None:
            return version.mark is not None
        return version.state is VersionState.PRIMARY and version.number == self.last_import.version


class ConfigRecord(VersionedRecord, frozen=True, kw_only=True, omit_defaults=True):
    """A config's metadata. It always has one version: changed content needs a new config."""

    kind = Kind.CONFIG
    template: tuple[str, ...] | None = None
    """The names of the secrets that this template inserts; None if the config is no template."""
    template_configs: tuple[str, ...] = ()
    """The names of the configs that this template inserts."""


class SecretValueRecord(Record, frozen=True, kw_only=True):
    """The value of one version of a secret or config. The id comes from `value_id()`.

    The value stays encrypted in memory until it is sent to a node, or an operator reads the config.
    """

    kind = Kind.SECRET_VALUE
    value: SecretBytes


def value_id(secret_id: SecretId, version: VersionNumber) -> str:
    """Return the record id of a version's value."""
    return f"{secret_id}/{version}"


class RotationStep(StrEnum):
    """The steps of a secret's automatic rotation."""

    GENERATE = "generate"
    PREPARE = "prepare"
    PUSH = "push"
    CONFIRM = "confirm"
    RETIRE = "retire"
    REVERT = "revert"
    """The hook did not confirm the new credential, so the old version becomes primary again."""
    ROLLBACK = "rollback"
    """The rotation has failed, so the hook revokes the new credential at the third party."""
    DONE = "done"
    FAILED = "failed"


class RotationRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of one automatic rotation of a secret.

    Every call of the hook gets this record's id as the operation id, so the hook can recognise a
    retry.

    Services cannot see the new version until `RotationStep.PUSH` adds it to the `SecretRecord`.
    """

    kind = Kind.ROTATION
    secret_id: SecretId
    name: str
    """The name of the secret that is being rotated."""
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
    """How many times the hook has been called in the rotation's current step."""
    next_try_at: float = 0.0
    error: str = ""
    """Why the rotation or its last attempt failed. It never contains a hook's output."""
    rollout: RolloutId | None = None
    """The rollout that delivers the new version."""
    started_at: float
    started_by: str
    finished_at: float | None = None
    request_id: str = ""
    """The request id to put into this rotation's audit entries.

    It is the id of the request that started the rotation, or the rotation's id if there was no
    request.
    """
    overlap_s: float | None = None
    """How long the previous version stays active; None to use `SecretRecord.overlap_s`."""
    on_failure: FailureAction | None = None
    """What the rollout does when a task fails; overrides the services' update policies."""
    login: HookCheck | None = None
    """Whether a test login confirmed the new credential; None until the hook has succeeded."""
    public_key: str = ""
    """The matching public key, if the new version's value is a generated private key."""
    exposed_at: float | None = None
    """When the rotation's new value was marked as exposed; None if it was not.

    `backup restore --new-authorities` treats every stored value as stolen, including the value of
    an unfinished rotation.
    """
    is_overruled: bool = False
    """Whether `error` says only that an operator ended the rotation, which is no failure."""
