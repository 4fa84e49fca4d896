"""Records about the cluster itself: its settings, keys, certificate authorities and managers.

A key rotation takes several steps, and the manager that started it may stop halfway. So the current
step is stored in these records, and any manager can continue the rotation.

The cluster's record also has the store's incarnation, which docs/design/terms.md defines.

A backup can contain access that was removed later. So a restore disables keys and settings that
give access. They *wait* until an operator admits them. docs/design/keys.md explains each key.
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

    A node whose certificate expired during an outage may still get a new certificate afterwards.
    """

    started_at: float
    ended_at: float


class UnlockKeyEntry(msgspec.Struct, frozen=True, kw_only=True):
    """The name, public key and verifier of one of the cluster's unlock keys."""

    name: str
    """The name of the person or place that keeps this unlock key."""
    public_key: bytes
    """The X25519 public key (32 bytes) that is derived from the unlock key."""
    verifier: SecretBytes
    """A 32-byte value with which the cluster can verify the unlock key without storing the key."""
    created_at: float
    created_by: str


class RootKeyStep(StrEnum):
    """The steps in which a new root key replaces the old one."""

    SHARE = "share"
    """Every manager saves the new root key beside the old key."""
    RESEAL = "reseal"
    """All records are re-encrypted, so that the old root key no longer gives access to them."""
    DROP = "drop"
    """The keys that encrypted records before the root key rotation are destroyed."""


class RootKeyRotation(msgspec.Struct, frozen=True, kw_only=True):
    """A rotation of the root key that is under way."""

    step: RootKeyStep = RootKeyStep.SHARE
    key_id: str = ""
    """The id of the new root key; empty until a manager has made it."""
    epoch: int = 0
    """The number of the first keyring key that the old root key cannot decrypt.

    The rotation adds this key, and re-encrypts all records with it. Until then, the field is 0.
    """
    after_removal: bool = False
    """Whether an unlock key or a recovery key that opens the old root key was removed.

    A quorum recovery counts as such a removal, because it may have lost one.

    People need the audit log most after a removal. So the rotation has no step `DROP`, which would
    move the log to an export file. The old record keys remain, for audit records only.
    """


class FormerAuthorities(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the CAs and keys that `backup restore --new-authorities` replaced.

    It also records where the audit log ended in the restored backup.
    """

    replaced_at: float
    as_of: float
    """When the restored backup was made."""
    incarnation_counter: int
    incarnation_unique: str
    last_links: dict[str, int]
    """The sequence number of the last record of each audit chain in the restored backup."""
    checkpoint_number: int
    """The number of the last audit checkpoint in the restored backup; 0 if it had none."""
    checkpoint_digest: bytes
    control: tuple[bytes, ...]
    """The certificates of the replaced control authorities, without their private keys."""
    root_key_ids: tuple[str, ...]
    index_key: SecretBytes
    """The HMAC key that the restore replaced, if it is still needed; otherwise empty.

    The cluster stores an HMAC of each exposed or leaked value, to notice if someone reuses it. The
    restore computes such HMACs with the new key. That is impossible for a destroyed value, so only
    the old key can recognise such a value.
    """


class ClusterRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The cluster-wide settings and state. There is one such record, with the id `CLUSTER_ID`."""

    kind = Kind.CLUSTER
    cluster_id: str
    trust_domain: str
    created_at: float
    format: int = FORMAT
    incarnation_counter: int
    incarnation_unique: str
    unlock_verifier: SecretBytes
    """A value that verifies the cluster's first unlock key; ignored once `unlock_keys` is set."""
    node_ttl_s: float = 86_400.0
    operator_ttl_s: float = 30 * 86_400.0
    manager_ttl_s: float = 90 * 86_400.0
    service_ttl_s: float = 3_600.0
    return_grace_s: float = 7 * 86_400.0
    """How long after its certificate has expired a node may still get a new one."""
    lease_s: float = 60.0
    alive_at: float = 0.0
    """When the cluster was last known to be available.

    The manager that places tasks updates this time every few minutes. A longer gap counts as an
    outage.
    """
    outages: tuple[Outage, ...] = ()
    first_service_id: int = FIRST
    last_service_id: int = LAST
    first_version: int = 1
    """The lowest number that a rotation may give to a new version of any secret.

    A restore raises it, so that lost version numbers are not reused. For example, a node might have
    version 5 although the backup ends at version 4.
    """
    unlock_keys: tuple[UnlockKeyEntry, ...] = ()
    """The cluster's unlock keys.

    Store format 1 had no such list. If it is empty, a manager adds its own unlock key.
    """
    previous_incarnation: str = ""
    """The store's incarnation before the last restore, migration or quorum recovery.

    Some managers may still be running with that old store.
    """
    root_rotation: RootKeyRotation | None = None
    root_key_at: float = 0.0
    """When the last rotation of the root key ended."""
    root_key_since: int = 0
    """A revision from which on the current root key is enough to read the store.

    Earlier revisions may need the previous root key. The field is 0 if the root key has not been
    rotated in this incarnation.
    """
    backed_up_keys: dict[str, str] = msgspec.field(default_factory=dict)
    """Records which keys the cluster had at its last backup: one digest per type of key.

    One more entry has that backup's revision. If keys or values have changed since then, a new
    backup is due (see `cluster.backup.due`).
    """
    root_key_fresh: bool = False
    """Whether nobody has lost access since the last root key rotation began.

    Starting a rotation sets the field. Removing an operator or a manager clears it, because whoever
    lost access might know the root key. Up to store format 8, removing a key cleared it too.
    """
    waiting_unlock_keys: tuple[UnlockKeyEntry, ...] = ()
    """The unlock keys that are disabled after a restore, until an operator admits them."""
    former_authorities: tuple[FormerAuthorities, ...] = ()
    longer_certificates_end_at: float = 0.0
    """When the last service certificate with an earlier, longer lifetime expires.

    This is set when `service_ttl_s` is reduced, because existing certificates are not shortened.
    """
    inherited_until: float = 0.0
    """When this incarnation began, or the time of the newest version then, if that is later.

    It is later if the former clock was ahead. The field is 0 in the first incarnation, and in one
    that began before store format 9.
    """

    @property
    def service_ids(self) -> IdRange:
        """The range of uids and gids for services."""
        return IdRange(self.first_service_id, self.last_service_id)

    @property
    def incarnation(self) -> Incarnation:
        """The store's current incarnation."""
        return Incarnation(self.incarnation_counter, self.incarnation_unique)


class AuthorityStep(StrEnum):
    """The steps of a CA rotation, in which a new certificate authority replaces the old CA."""

    NONE = ""
    TRUST = "trust"
    """Both the old and the new CA are trusted, and the old CA signs certificates."""
    SIGN = "sign"
    """Both the old and the new CA are trusted, and the new CA signs certificates."""
    FORGET = "forget"
    """The old authority is deleted, and is removed from the trust bundles."""


class AuthorityRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A certificate authority with its private key.

    The id is `<role>-<serial>`. The serial number comes from the CA's own certificate in some
    records, and from the root certificate in others.
    """

    kind = Kind.AUTHORITY
    role: str
    """The purpose of this certificate authority: "root", "control" or "workload"."""
    certificate: bytes
    private_key: SecretBytes
    """The CA's private key as PKCS#8 DER, which is encrypted along with the whole record."""
    active: bool = True
    """Whether this CA signs new certificates. An inactive CA is still trusted."""
    anchor: bytes = b""
    """A self-signed certificate for the workload authority; empty for other authorities.

    Services trust this certificate instead of the root CA. Trusting the root would make them accept
    the control authority's certificates too.
    """
    step: AuthorityStep = AuthorityStep.NONE
    """The current step of the CA rotation in which this authority replaces its predecessor."""
    step_since: float = 0.0


class RecoveryKeyRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """Lets the cluster encrypt backups so that a recovery key can decrypt them.

    The recovery key itself is not stored. The record's id is derived from `public_key`.
    """

    kind = Kind.RECOVERY_KEY
    public_key: bytes
    """The X25519 public key (32 bytes) that is derived from the recovery key."""
    proof_key: SecretBytes
    """A 32-byte key with which the cluster proves that it created a backup.

    It is derived from the recovery key, so the owner of the recovery key can check the proof.
    """
    created_at: float
    created_by: str
    waiting: bool = False
    """Whether this recovery key is disabled after a restore, until an operator admits it.

    New backups are not encrypted for a disabled key.
    """


class RootKeyRecord(Record, frozen=True, kw_only=True):
    """A former root key, retained to open older audit exports. The id is derived from the key."""

    kind = Kind.ROOT_KEY
    key: SecretBytes
    replaced_at: float


class RootKeyShare(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Passes the new root key to one manager during a root key rotation.

    1. The manager requests the key by setting `public_key`.
    2. A manager that has the key encrypts it into `sealed`.
    3. The requester saves the key, and confirms by setting `key_id`.
    """

    public_key: bytes = b""
    """The X25519 public key (32 bytes) with which a manager requests the new root key.

    The matching private key exists only in that manager's memory.
    """
    sealed: bytes = b""
    """The new root key, sealed to `public_key` by another manager."""
    key_id: str = ""
    """The id of the new root key; empty until the manager has saved the key in its seal file."""


SIGN_ON_ID = "provider"
WAITING_SIGN_ON_ID = "waiting"
"""The record id under which restored sign-on settings wait for an admin's approval.

Nobody can sign on with these settings until then.
"""


class SignOnRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The identity provider at which operators sign on; id is `SIGN_ON_ID`."""

    kind = Kind.SIGN_ON
    issuer: str
    """The identity provider's https URL, as it appears in ID tokens."""
    client_id: str
    name_claim: str
    """The claim of an ID token that names the operator."""
    groups_claim: str
    admin_group: str = ""
    """The group whose members become admins; empty if there is none."""
    ttl_s: float
    """The lifetime of the certificate that a person gets by signing on."""
    authorities: str = ""
    """The CA certificates (PEM) that verify the identity provider; empty for the system's CAs."""
    device_codes: bool = False
    """Whether people may log in by entering a code on another device (the OAuth device flow).

    This is less safe. An ID token normally works only with the key of the client that requested it.
    A token from the device flow works with any key.
    """
    port: int = 0
    """The loopback port to which the provider redirects the browser; 0 for any port."""
    created_by: str = ""
    """The operator who configured the identity provider."""
    required_groups: tuple[str, ...] = ()
    """If set, only members of these groups or of the admin group may sign on."""
    required_domains: tuple[str, ...] = ()
    """If set, only people with a verified email address in these lower-case domains may sign on."""
    scopes: tuple[str, ...] = ()
    """The OAuth scopes to request besides `openid`.

    If empty, they are chosen from the scopes that the identity provider supports.
    """
    client_secret: SecretText | None = None
    """The OAuth client secret, if any. It is never shown.

    Users' machines must not learn it. So if it is set, the managers request tokens for them.
    """
    directory: Directory | None = None
    """The LDAP settings, or None if people sign on at an OpenID Connect provider."""
    client_secret_in_form: bool = False
    """Whether to always send the OAuth client secret in the request body, not in a header.

    OAuth calls this method `client_secret_post`.
    """

    @property
    def place(self) -> str:
        """Where people sign on: the identity provider's URL, or the LDAP servers' URLs.

        An admin sees this text when deciding whether to trust the sign-on settings.
        """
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
    """An accepted request to join the cluster, stored so that a retry gets the same reply."""

    token_id: TokenId
    public_key_digest: str
    reply: bytes
    """The reply to the join request. Its secrets are HPKE-encrypted for the joining machine."""
    expires_at: float


class BackupStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    """The interval and the latest result of a manager's scheduled backups."""

    every_s: float
    good_at: float = 0.0
    """When the last successful backup was taken; 0 if there is none yet."""
    error: str = ""
    """Why the last scheduled backup failed; empty if it succeeded."""

    def is_overdue(self, now_s: float) -> bool:
        """Return whether at least one scheduled backup was missed."""
        return now_s - self.good_at > 2 * self.every_s if self.good_at else bool(self.error)


class ManagerRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A manager; id is its ManagerId."""

    kind = Kind.MANAGER
    name: str
    state: ManagerState
    api_address: str
    """The `host:port` of the manager's API, which requires a client certificate (port 7443)."""
    join_address: str
    """The `host:port` at which the manager accepts requests to join the cluster (port 7444)."""
    peer_address: str = ""
    """The `host:port` at which the manager's etcd listens for its peers; empty with SQLite."""
    joined_at: float
    serials: tuple[str, ...] = ()
    """The serial numbers, in hex, of the manager's two newest certificates."""
    pending: PendingJoin | None = None
    renewed_in: str = ""
    """The step of a CA rotation during which the manager got its certificate, or empty.

    The manager compares it with the current step, to decide whether it needs a new certificate.
    """
    backup: BackupStatus | None = None
    """The result of the manager's scheduled backups; None if it has no schedule."""
    unlocked_by: str = ""
    """Where the manager gets its unlock key when it starts: a `KeySource`, such as "tpm".

    Empty if an operator enters the key by hand.
    """
    unlock_keys: dict[str, str] = msgspec.field(default_factory=dict)
    """The names of the unlock keys that open the manager's seal file, by key id.

    Empty if the manager has not reported its unlock keys.
    """
    root_key_share: RootKeyShare | None = None
    """The manager's progress in getting a new root key; None unless that key is being rotated."""
    source_key_id: str = ""
    """The id of the unlock key with which the manager unlocks itself automatically, if any."""
    created_by: str = ""
    """The operator who created the manager's join token."""
    hook_files: dict[str, str] = msgspec.field(default_factory=dict)
    """The files on the manager's disk with a hook's password or key, and their descriptions."""
