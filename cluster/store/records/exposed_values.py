"""The record by which a value that an evicted node had is recognised after it was destroyed."""

from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.kinds import Kind, Record


class ExposedValueRecord(Record, frozen=True, kw_only=True):
    """The digest of an exposed version's value; id is `value_id()`. It outlives the secret."""

    kind = Kind.EXPOSED_VALUE
    secret_id: SecretId
    version: VersionNumber
    digest: bytes
    """`Keyring.value_digest`; no response contains it."""
    labels: dict[str, str]
    """Of the secret. With `has_hook`, they decide who may compare values after its removal."""
    has_hook: bool
    exposed_at: float
    exposed_by: str
    """Name of the node."""
    inherited: bool
    """Whether the version was stored after the eviction, with the value of an exposed one."""

    def __repr__(self) -> str:
        return f"ExposedValueRecord(id={self.id!r})"
