"""The digest of a value that an evicted node had, to recognise that value if it is reused."""

from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.kinds import Kind, Record


class ExposedValueRecord(Record, frozen=True, kw_only=True):
    """The digest of an exposed version's value; id is `value_id()`. It outlives the secret."""

    kind = Kind.EXPOSED_VALUE
    secret_id: SecretId
    version: VersionNumber
    digest: bytes
    """The value's keyed digest (`Keyring.value_digest`). The API never returns it."""
    labels: dict[str, str]
    """The secret's labels. With `has_hook`, they decide who may compare values once it is gone."""
    has_hook: bool
    exposed_at: float
    exposed_by: str
    """The name of the evicted node that had the value."""
    inherited: bool
    """Whether the version was stored after the eviction, with the value of an exposed one."""

    def __repr__(self) -> str:
        return f"ExposedValueRecord(id={self.id!r})"
