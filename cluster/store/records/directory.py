"""The settings of an LDAP directory at which people sign on, and the count of failed logins."""

import msgspec

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind, Record


class Directory(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An LDAP directory; part of `SignOnRecord`. Format 3."""

    urls: tuple[str, ...]
    preset: str
    base: str
    """The normalised DN below which people are searched."""
    group_base: str
    name_attribute: str
    reader: str
    """The account with which managers search the directory."""
    reader_password: SecretBytes
    max_failures: int
    """How many wrong passwords for one person are forwarded to the directory in one period."""
    full_schema: bool = False
    """Whether POSIX and 389 DS accounts, `memberUid` and primary groups are used too. Format 4."""
    person_filter: str = ""
    """The LDAP filter that selects people; if empty, the preset's object classes do. Format 4."""
    id_attribute: str = ""
    """The attribute with a person's permanent id; if empty, the preset's is used. Format 4."""
    failure: str = ""
    """Why the last periodic check could not use the directory."""
    doubts: tuple[str, ...] = ()
    """What the last periodic check could not decide, and its warnings about the settings."""

    @property
    def settings(self) -> "Directory":
        """A copy with only the admin's settings, without the results of the periodic check."""
        return msgspec.structs.replace(self, failure="", doubts=())


class FailedLoginsRecord(Record, frozen=True, kw_only=True):
    """The recent logins of one address or entry that have not succeeded. Format 3.

    The id is formed by `sign_on.ldap.failures`.
    """

    kind = Kind.FAILED_LOGINS
    times: tuple[float, ...]
