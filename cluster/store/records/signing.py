"""Records of signed images: operators' public keys, accepted signatures, and policies.

A policy is stored by the name of its service or secret, apart from that object's record. So no
update, rollback or removal of the object changes it.
"""

from strongroom.cluster.store.records.kinds import Kind, Record


class SigningKeyRecord(Record, frozen=True, kw_only=True):
    """A public key; id is derived from its fingerprint, so that it has one owner."""

    kind = Kind.SIGNING_KEY
    operator: str
    public_key: str
    """As a line of OpenSSH."""
    fingerprint: str
    algorithm: str
    created_at: float
    removed_at: float | None = None
    """A removed key stays while signatures refer to it, so that nobody else submits them."""
    waiting: bool = False
    """Whether a restore removed it, so that an admin may admit it again."""


class ImageSignatureRecord(Record, frozen=True, kw_only=True):
    """A verified signature; id is derived from its key and digests."""

    kind = Kind.IMAGE_SIGNATURE
    format: str
    digests: tuple[str, ...]
    names: tuple[str, ...]
    """The repositories that the signer wrote beside the digests; they decide nothing."""
    signer: str
    fingerprint: str
    teams: tuple[str, ...]
    """The signer's teams when it was accepted. It counts for them until it is withdrawn."""
    signed_at: float
    withdrawn_at: float | None = None
    withdrawn_by: str = ""
    waiting: bool = False
    """Whether it approves nothing until it is admitted after a restore."""

    @property
    def counts(self) -> bool:
        """Whether it approves its digests."""
        return self.withdrawn_at is None and not self.waiting


class SigningPolicyRecord(Record, frozen=True, kw_only=True):
    """The teams that must sign for a service or a secret; id is `name_id()` of that object."""

    kind = Kind.SIGNING_POLICY
    name: str
    teams: dict[str, int]
    """Each with the cluster's `first_version` when it was designated, which differs after a restore
    that may have lost signatures."""

    @property
    def subject_kind(self) -> Kind:
        """Whether it is for a service or a secret."""
        return Kind(self.id.partition("/")[0])
