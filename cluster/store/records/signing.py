"""Records of signed images: operators' public keys, accepted signatures, and policies.

A signing policy is a separate record, keyed by the name of the service or secret that it protects.
So the policy survives an update, rollback or removal of that service or secret.
"""

from strongroom.cluster.store.records.kinds import Kind, Record


class SigningKeyRecord(Record, frozen=True, kw_only=True):
    """An operator's public key for signing images.

    The id is derived from the fingerprint, so two operators cannot register the same key.
    """

    kind = Kind.SIGNING_KEY
    operator: str
    public_key: str
    """The public signing key in OpenSSH's one-line format."""
    fingerprint: str
    algorithm: str
    created_at: float
    removed_at: float | None = None
    """When the signing key was removed.

    The record is retained while signatures refer to the key. Otherwise another operator could
    register the key and submit those signatures as their own.
    """
    waiting: bool = False
    """Whether the signing key is disabled after a restore, until an admin admits it."""


class ImageSignatureRecord(Record, frozen=True, kw_only=True):
    """A verified signature of container images.

    The id is derived from the signing key and the image digests.
    """

    kind = Kind.IMAGE_SIGNATURE
    format: str
    digests: tuple[str, ...]
    names: tuple[str, ...]
    """The repository names that the signer gave for the signed images; for display only."""
    signer: str
    fingerprint: str
    teams: tuple[str, ...]
    """The teams that the signer belonged to at the time of signing.

    The signature is valid on behalf of these teams until it is withdrawn.
    """
    signed_at: float
    withdrawn_at: float | None = None
    withdrawn_by: str = ""
    waiting: bool = False
    """Whether a restore has suspended the signature until an admin admits it."""

    @property
    def counts(self) -> bool:
        """Whether the signature is valid: not withdrawn, and not disabled by a restore."""
        return self.withdrawn_at is None and not self.waiting


class SigningPolicyRecord(Record, frozen=True, kw_only=True):
    """The teams that must sign a container's image before the container gets certain files.

    The policy protects one service or secret. Its id is the `name_id()` of that object.
    """

    kind = Kind.SIGNING_POLICY
    name: str
    teams: dict[str, int]
    """Maps each team that must sign to the `ClusterRecord.first_version` when it was added.

    Every restore raises `first_version`. So an outdated number shows that a restore has happened
    since, which may have lost some of the team's signatures.
    """

    @property
    def subject_kind(self) -> Kind:
        """The kind of object that this policy protects: `Kind.SERVICE` or `Kind.SECRET`."""
        return Kind(self.id.partition("/")[0])
