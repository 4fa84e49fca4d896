"""Records about the cluster itself: its settings, keys, certificate authorities and managers.

Replacing a key takes several steps, and the manager that began may stop between them. So the
current step is stored here, and any manager can continue.

An *incarnation* is one life of the store: a restore, a migration or a quorum recovery starts the
next. After a restore, keys and settings that give access *wait* until an operator admits them,
because they may have been removed since the backup. docs/design/keys.md explains each key.
"""

from enum import StrEnum

import msgspec

from strongroom.cluster.protocol.ids import Incarnation, TokenId
from strongroom.cluster.protocol.secret_bytes import SecretBytes, SecretText
from strongroom.cluster.protocol.service_ids import FIRST, LAST, IdRange
from strongroom.cluster.store.records.directory import Directory
from strongroom.cluster.store.records.kinds import FORMAT, Kind, Record

CLUSTER_ID = "cluster"


class Outage(msgspec.Struct, frozen=True):
    """A period in which the cluster was not available.

    Nodes whose certificates expired during it may return afterwards.
    """

    started_at: float
    ended_at: float


class UnlockKeyEntry(msgspec.Struct, frozen=True, kw_only=True):
    """The name, public key and verifier of one of the cluster's unlock keys."""

    name: str
    """The name of the person or place that has the key."""
    public_key: bytes
    """The X25519 public key (32 bytes) that is derived from the unlock key."""
    verifier: SecretBytes
    """32 bytes by which the cluster recognises the key, and which do not reveal it."""
    created_at: float
    created_by: str


class RootKeyStep(StrEnum):
    """The steps in which a new root key replaces the old one."""

    SHARE = "share"
    """Every manager saves the new root key beside the old key."""
    RESEAL = "reseal"
    """The new root key opens the keyring, and every record is sealed again under a new epoch."""
    DROP = "drop"
    """The record keys from before the rotation are destroyed."""


class RootKeyRotation(msgspec.Struct, frozen=True, kw_only=True):
    """A rotation of the root key that is under way."""

    step: RootKeyStep = RootKeyStep.SHARE
    key_id: str = ""
    """The id of the new root key; empty until a manager has made it."""
    epoch: int = 0
    """The first key epoch that only the new root key opens; 0 in the first step."""


class FormerAuthorities(msgspec.Struct, frozen=True, kw_only=True):
    """The keys that `backup restore --new-authorities` replaced, and the audit's state then."""

    replaced_at: float
    as_of: float
    """When the backup was made. The incarnation and audit fields below describe that backup."""
    incarnation_counter: int
    incarnation_unique: str
    last_links: dict[str, int]
    """The sequence number of the last audit record, by audit chain."""
    checkpoint_number: int
    """The number of the audit's last checkpoint; 0 if it was never trimmed."""
    checkpoint_digest: bytes
    control: tuple[bytes, ...]
    """The certificates of the control authorities, without their keys."""
    root_key_ids: tuple[str, ...]
    index_key: SecretBytes
    """The old index key, if exposed values were destroyed: they are known only by digests that were
    made with it. Otherwise empty."""


class ClusterRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The only record about the whole cluster; id is `CLUSTER_ID`."""

    kind = Kind.CLUSTER
    cluster_id: str
    trust_domain: str
    created_at: float
    format: int = FORMAT
    incarnation_counter: int
    incarnation_unique: str
    unlock_verifier: SecretBytes
    """Recognises the cluster's first unlock key. It is ignored once `unlock_keys` has entries."""
    node_ttl_s: float = 86_400.0
    operator_ttl_s: float = 30 * 86_400.0
    manager_ttl_s: float = 90 * 86_400.0
    service_ttl_s: float = 3_600.0
    return_grace_s: float = 7 * 86_400.0
    """How long after its certificate has expired a node may still get a new one."""
    lease_s: float = 60.0
    alive_at: float = 0.0
    """Written every few minutes by the manager with the placement duty; a gap is an outage."""
    outages: tuple[Outage, ...] = ()
    first_service_id: int = FIRST
    last_service_id: int = LAST
    first_version: int = 1
    """The lowest number that a rotation may give a version. A restore raises it, so that the
    numbers of versions that were lost with the old store are not used again."""
    unlock_keys: tuple[UnlockKeyEntry, ...] = ()
    """The cluster's unlock keys.

    In an upgraded cluster it is empty until a manager has recorded its key after `strongroom
    upgrade finish`.
    """
    previous_incarnation: str = ""
    """The incarnation from which this store was copied. Its managers may still be running."""
    root_rotation: RootKeyRotation | None = None
    root_key_at: float = 0.0
    """When the last rotation of the root key ended."""
    root_key_since: int = 0
    """A revision since which the current root key has been in use; 0 if it always was."""
    backed_up_keys: dict[str, str] = msgspec.field(default_factory=dict)
    """A digest of each type of key as of the last stored backup (`cluster.backup.due`)."""
    root_key_fresh: bool = False
    """Whether no key, operator or manager was removed since the last rotation of the root key
    began. Format 3."""
    waiting_unlock_keys: tuple[UnlockKeyEntry, ...] = ()
    """Keys that open nothing until they are admitted after a restore. Format 3."""
    former_authorities: tuple[FormerAuthorities, ...] = ()
    longer_certificates_end_at: float = 0.0
    """When all certificates from before a reduction of `service_ttl_s` have expired. Format 6."""

    @property
    def service_ids(self) -> IdRange:
        """The range of uids and gids for services."""
        return IdRange(self.first_service_id, self.last_service_id)

    @property
    def incarnation(self) -> Incarnation:
        """The store's current incarnation."""
        return Incarnation(self.incarnation_counter, self.incarnation_unique)


class AuthorityStep(StrEnum):
    """The steps in which a new authority replaces the old one of its role."""

    NONE = ""
    TRUST = "trust"
    """Both authorities are trusted, and the old authority signs."""
    SIGN = "sign"
    """Both authorities are trusted, and the new authority signs."""
    FORGET = "forget"
    """The old authority is deleted, and is removed from the trust bundles."""


class AuthorityRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A certificate authority with its key; id is `<role>-<its or its root's serial>`."""

    kind = Kind.AUTHORITY
    role: str
    """"root", "control" or "workload"."""
    certificate: bytes
    private_key: SecretBytes
    """PKCS#8 DER; sealed with the record."""
    active: bool = True
    """Whether it signs new certificates; an inactive authority is only trusted."""
    anchor: bytes = b""
    """For a workload authority: a self-signed certificate with the same name and key, which is the
    trust anchor of services. With the root they would also trust control certificates."""
    step: AuthorityStep = AuthorityStep.NONE
    """The current step, while this authority replaces the old one of its role."""
    step_since: float = 0.0


class RecoveryKeyRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The part of a recovery key that the cluster stores, to encrypt backups for that key.

    The id is derived from the public key.
    """

    kind = Kind.RECOVERY_KEY
    public_key: bytes
    """The X25519 public key (32 bytes) that is derived from the recovery key."""
    proof_key: SecretBytes
    """32 bytes derived from the recovery key, which prove that this cluster sealed a backup."""
    created_at: float
    created_by: str
    waiting: bool = False
    """Whether the key awaits admission after a restore, and so opens no new backup. Format 3."""


class RootKeyRecord(Record, frozen=True, kw_only=True):
    """A former root key, retained to open older audit exports. The id is derived from the key."""

    kind = Kind.ROOT_KEY
    key: SecretBytes
    replaced_at: float


class RootKeyShare(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A manager's progress in getting the new root key: requested, sent, or saved."""

    public_key: bytes = b""
    """X25519, 32 bytes; the private key is only in the manager's memory."""
    sealed: bytes = b""
    """The new root key, sealed to `public_key` by another manager."""
    key_id: str = ""
    """The id of the new root key, once that is in the manager's seal file."""


SIGN_ON_ID = "provider"
WAITING_SIGN_ON_ID = "waiting"
"""The id under which a provider's settings are stored while a restore has suspended them."""


class SignOnRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The identity provider at which operators sign on; id is `SIGN_ON_ID`."""

    kind = Kind.SIGN_ON
    issuer: str
    """The provider's https URL, as it appears in ID tokens."""
    client_id: str
    name_claim: str
    """The claim of an ID token that names the operator."""
    groups_claim: str
    admin_group: str = ""
    """The group whose members become admins; empty if there is none."""
    ttl_s: float
    """The lifetime of the certificate that a person gets by signing on."""
    authorities: str = ""
    """The CA certificates (PEM) that verify the provider; if empty, the system's are used."""
    device_codes: bool = False
    """Whether the device code flow is allowed, whose ID tokens are not bound to a client's key."""
    port: int = 0
    """The loopback port to which the provider redirects the browser; 0 for any port."""
    created_by: str = ""
    """The operator who configured the provider. Format 3, like the fields below."""
    required_groups: tuple[str, ...] = ()
    """If set, only members of these groups or of the admin group may sign on."""
    required_domains: tuple[str, ...] = ()
    """If set, only people with a verified email address in these lower-case domains may sign on."""
    scopes: tuple[str, ...] = ()
    """The scopes to request besides `openid`; if empty, chosen from the provider's list."""
    client_secret: SecretText | None = None
    """The OAuth client secret, which is never shown.

    If it is set, managers call the token endpoint instead of the users' machines.
    """
    directory: Directory | None = None
    """Set if people sign on at an LDAP directory, and not at an OpenID Connect provider."""
    client_secret_in_form: bool = False
    """Whether the secret is sent as `client_secret_post` in any case. Format 4."""

    @property
    def place(self) -> str:
        """The provider's or directory's URLs, shown to an admin who decides whether to trust it."""
        return ", ".join(self.directory.urls) if self.directory else self.issuer

    def __repr__(self) -> str:
        # An older manager may have stored a private key in `authorities`, among the certificates.
        return f"SignOnRecord(issuer={self.issuer!r})"


class ManagerState(StrEnum):
    """The states of a manager's membership."""

    PENDING = "pending"
    ACTIVE = "active"
    REMOVING = "removing"
    """The manager is no longer trusted, but its etcd member has not been removed yet."""
    REMOVED = "removed"


class PendingJoin(msgspec.Struct, frozen=True):
    """An accepted join and its reply, stored so that a repeated request gets the same reply."""

    token_id: TokenId
    public_key_digest: str
    reply: bytes
    """The whole reply; secrets in it are encrypted to the joining machine's key with HPKE."""
    expires_at: float


class BackupStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    """The scheduled backups of a manager."""

    every_s: float
    good_at: float = 0.0
    """When the last successful backup was taken; 0 if there is none yet."""
    error: str = ""
    """Why the last attempt failed; empty if it did not."""

    def is_overdue(self, now_s: float) -> bool:
        """Return whether at least one scheduled backup was missed."""
        return now_s - self.good_at > 2 * self.every_s if self.good_at else bool(self.error)


class ManagerRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A manager; id is its ManagerId."""

    kind = Kind.MANAGER
    name: str
    state: ManagerState
    api_address: str
    """host:port of the listener that requires a certificate (7443)."""
    join_address: str
    """host:port of the listener for joining (7444)."""
    peer_address: str = ""
    """host:port of the engine's peer listener; empty on SQLite."""
    joined_at: float
    serials: tuple[str, ...] = ()
    """Serial numbers, in hex, of its newest certificate and the previous one."""
    pending: PendingJoin | None = None
    renewed_in: str = ""
    """The step of a CA rotation during which the manager's newest certificate was issued."""
    backup: BackupStatus | None = None
    """The result of the manager's scheduled backups; None if it has no schedule."""
    unlocked_by: str = ""
    """The source of the manager's unlock key (a `KeySource`); empty if an operator enters it."""
    unlock_keys: dict[str, str] = msgspec.field(default_factory=dict)
    """The unlock keys that open its seal file, id -> name; empty if it has not reported them."""
    root_key_share: RootKeyShare | None = None
    """The manager's progress in getting a new root key; None unless that key is being rotated."""
    source_key_id: str = ""
    """The id of the unlock key with which the manager unlocks itself, if it does. Format 3."""
    created_by: str = ""
    """The operator who created the manager's join token. Format 3."""
