"""Records of signed images: operators' public keys, accepted signatures, and policies.

A policy is stored by the name of its service or secret, apart from that object's record. So no
update, rollback or removal of the object changes it.
"""

from strongroom.cluster.store.records.kinds import Kind, Record


class SigningKeyRecord(Record, frozen=True, kw_only=True):
    """An operator's public key for signing images.

    The id is derived from the fingerprint, so two operators cannot register the same key.
    """

    kind = Kind.SIGNING_KEY
    operator: str
    public_key: str
    """The key in OpenSSH's one-line format."""
    fingerprint: str
    algorithm: str
    created_at: float
    removed_at: float | None = None
    """When the key was removed.

    The record stays while signatures refer to it, so that nobody else can submit them.
    """
    waiting: bool = False
    """Whether a restore has suspended the key, so that an admin may admit it again."""


class ImageSignatureRecord(Record, frozen=True, kw_only=True):
    """A verified signature; id is derived from its key and digests."""

    kind = Kind.IMAGE_SIGNATURE
    format: str
    digests: tuple[str, ...]
    names: tuple[str, ...]
    """The repository names that the signer wrote beside the digests; for display only."""
    signer: str
    fingerprint: str
    teams: tuple[str, ...]
    """The signer's teams at the time of signing, for which the signature counts until withdrawn."""
    signed_at: float
    withdrawn_at: float | None = None
    withdrawn_by: str = ""
    waiting: bool = False
    """Whether a restore has suspended the signature until an admin admits it."""

    @property
    def counts(self) -> bool:
        """Whether the signature is in force: neither withdrawn nor suspended."""
        return self.withdrawn_at is None and not self.waiting


class SigningPolicyRecord(Record, frozen=True, kw_only=True):
    """The teams that must sign for a service or a secret; id is `name_id()` of that object."""

    kind = Kind.SIGNING_POLICY
    name: str
    teams: dict[str, int]
    """The teams that must sign, each with the cluster's `first_version` when it was added.

    A restore raises `first_version`, so a different number means that signatures may be lost.
    """

    @property
    def subject_kind(self) -> Kind:
        """Whether it is for a service or a secret."""
        return Kind(self.id.partition("/")[0])
