"""The record of a built-in database hook that `hook add` has stored."""

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind, Record


class HookRecord(Record, frozen=True, kw_only=True):
    """A hook's description and files; id is the hook's name.

    The password is here, and not in a secret, so that no service can refer to it.
    """

    kind = Kind.HOOK
    fields: dict[str, str]
    """The fields of the TOML file, with a placeholder for the name of each file."""
    files: dict[str, SecretBytes]
    """The content of each file, by the field that names it."""
    added_at: float
    is_exposed: bool = False
    """Whether the record comes from a backup that was restored after a theft.

    The thief has its password, and could have changed its address. So the hook is not called.
    """

    def __repr__(self) -> str:
        return f"HookRecord(id={self.id!r})"
