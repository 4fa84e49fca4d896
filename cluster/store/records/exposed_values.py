"""A record that lets the cluster notice when someone reuses an exposed secret value."""

from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.kinds import Kind, Record


class ExposedValueRecord(Record, frozen=True, kw_only=True):
    """The digest of a secret value that an evicted node had. The id comes from `value_id()`.

    This record remains after the secret is removed.
    """

    kind = Kind.EXPOSED_VALUE
    secret_id: SecretId
    version: VersionNumber
    digest: bytes
    """The value's keyed digest (`Keyring.value_digest`). The API never returns it."""
    labels: dict[str, str]
    """A copy of the secret's labels, for access checks after the secret is removed.

    An operator who submits an exposed value gets a warning. But that warning could confirm a guess
    of the removed secret's value. So these labels and `has_hook` limit who gets it.
    """
    has_hook: bool
    exposed_at: float
    exposed_by: str
    """The name of the evicted node that had the value."""
    inherited: bool
    """True if the evicted node never had this version, but had another with the same value."""

    def __repr__(self) -> str:
        return f"ExposedValueRecord(id={self.id!r})"
