"""The settings of an LDAP directory at which people sign on, and the count of failed logins."""

import msgspec

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind, Record


class Directory(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings for sign-on with an LDAP directory, as part of a `SignOnRecord`."""

    urls: tuple[str, ...]
    preset: str
    base: str
    """The normalised base DN for LDAP searches for people."""
    group_base: str
    name_attribute: str
    reader: str
    """The account with which managers search the LDAP directory."""
    reader_password: SecretBytes
    max_failures: int
    """The maximum number of wrong passwords that one person may try per rate-limit period.

    Further attempts are not passed on to the LDAP server.
    """
    full_schema: bool = False
    """Whether LDAP searches also support POSIX and 389 Directory Server accounts.

    If true, a person's primary group and `memberUid` memberships count too.
    """
    person_filter: str = ""
    """The LDAP filter that selects people; empty to use the object classes of `preset`."""
    id_attribute: str = ""
    """The LDAP attribute with a person's permanent id; empty to use the default of `preset`."""
    failure: str = ""
    """The error message if the last account check could not query LDAP; otherwise empty.

    A manager periodically checks that the operators' LDAP accounts are still valid.
    """
    doubts: tuple[str, ...] = ()
    """The accounts whose validity the last periodic check could not tell, with the reasons."""
    warnings: tuple[str, ...] = ()
    """The last periodic check's warnings that the LDAP settings overlook some people."""

    @property
    def settings(self) -> Directory:
        """A copy with only the LDAP settings, without the outcome of the last check."""
        return msgspec.structs.replace(self, failure="", doubts=(), warnings=())


class FailedLoginsRecord(Record, frozen=True, kw_only=True):
    """The times of recent login attempts that have not succeeded.

    Client addresses and LDAP accounts have separate records. `sign_on.ldap.failures` builds the id.
    """

    kind = Kind.FAILED_LOGINS
    times: tuple[float, ...]
