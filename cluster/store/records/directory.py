"""The settings of an LDAP directory at which people sign on, and the count of failed logins."""

import msgspec

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind, Record


class Directory(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings for sign-on with an LDAP directory, as part of a `SignOnRecord`.

    Added in store format 3.
    """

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
    """Whether LDAP searches cover more types of accounts and group memberships.

    The additions are POSIX accounts, 389 Directory Server accounts, `memberUid` and primary groups.
    Added in store format 4.
    """
    person_filter: str = ""
    """The LDAP filter that selects people; empty to use the object classes of `preset`.

    Added in store format 4.
    """
    id_attribute: str = ""
    """The LDAP attribute with a person's permanent id; empty to use the default of `preset`.

    Added in store format 4.
    """
    failure: str = ""
    """Why the last periodic check of operators' LDAP accounts could not query the directory."""
    doubts: tuple[str, ...] = ()
    """The warnings from the last periodic check of operators' LDAP accounts.

    A warning describes either an inconclusive result or a problem with the LDAP settings.
    """

    @property
    def settings(self) -> "Directory":
        """A copy with only the LDAP settings, without the status fields `failure` and `doubts`."""
        return msgspec.structs.replace(self, failure="", doubts=())


class FailedLoginsRecord(Record, frozen=True, kw_only=True):
    """The times of recent failed or unfinished logins of one client address or LDAP account.

    `sign_on.ldap.failures` builds the id. Added in store format 3.
    """

    kind = Kind.FAILED_LOGINS
    times: tuple[float, ...]
