"""Determines whether an LDAP account is usable. The rules depend on the server product.

At a login, the server enforces its own policies while it verifies the password. So this module only
has to check the account's attributes (`why_ended`).

The periodic account check and `sign-on test` have no password to verify. In these cases, this
module must evaluate the server's policies itself.
"""

from typing import TYPE_CHECKING, NamedTuple, Protocol

from strongroom.cluster.features.sign_on.ldap.searches import Entry, SearchFailed
from strongroom.cluster.features.sign_on.ldap.states import active_directory, marks, openldap
from strongroom.cluster.features.sign_on.ldap.states.ds389 import Ds389
from strongroom.cluster.features.sign_on.ldap.states.entries import Entries
from strongroom.cluster.features.sign_on.ldap.states.values import read_text
from strongroom.cluster.store.records.directory import Directory

if TYPE_CHECKING:
    from strongroom.cluster.features.sign_on.ldap.connection import Connection


class AccountState(NamedTuple):
    """Why an account is unusable (`reason`), or why its state is unknown (`doubt`).

    Both are empty for a usable account.
    """

    reason: str = ""
    doubt: str = ""


class Policies(Protocol):
    """The interface for evaluating the account policies of one LDAP server product.

    The methods raise SearchFailed if data that they need is not readable.
    """

    async def fetch_why_ended(self, entry: Entry) -> str:
        """Return why a server policy has deactivated the LDAP account, or "" if none has."""

    async def fetch_why_blocked(self, dn: str) -> str:
        """Return why the account `dn` cannot log in even with the correct password, or ""."""


class StateReader:
    """Determines whether LDAP accounts are disabled, expired or locked out.

    Each entry passed to a method must include the LDAP attributes listed in `self.attributes`.
    """

    def __init__(self, connection: Connection, settings: Directory, now_s: float) -> None:
        self._entries = Entries(connection)
        self._is_ad = settings.preset == "ad"
        self._base = settings.base
        self._now_s = now_s
        self._policies: Policies | None = None
        self.attributes: tuple[str, ...] = ("objectClass", *marks.ATTRIBUTES, *openldap.ATTRIBUTES)
        if self._is_ad:
            self._policies = active_directory.ActiveDirectory(self._entries, now_s)
            self.attributes = active_directory.ATTRIBUTES

    def why_ended(self, entry: Entry) -> str:
        """Return a message if `entry` marks its account as disabled or expired, or "".

        Server policies are not consulted. Raises SearchFailed if an attribute cannot be read.
        """
        rule = active_directory.why_ended if self._is_ad else marks.why_ended
        return rule(entry, self._now_s)

    async def fetch_end(self, entry: Entry) -> AccountState:
        """Find out whether the account has *ended*: whether it is disabled, expired or inactive.

        Both the account's own attributes and the server's policies are checked.
        """
        if reason := self.why_ended(entry):
            return AccountState(reason)
        try:
            policies = await self._fetch_policies()
            if policies and (reason := await policies.fetch_why_ended(entry)):
                return AccountState(reason)
            for name in entry.get_values("objectClass") if policies else ():
                await self._entries.check_complete(entry, marks.BY_CLASS.get(name.lower(), ()))
        except SearchFailed as error:
            return AccountState(doubt=str(error))
        return AccountState()

    async def fetch_refusal(self, entry: Entry) -> AccountState:
        """Check whether the server would refuse this account despite a correct password."""
        end = await self.fetch_end(entry)
        if end.reason or self._policies is None:
            return end
        try:
            return AccountState(await self._policies.fetch_why_blocked(entry.dn), end.doubt)
        except SearchFailed as error:
            return AccountState(doubt=end.doubt or str(error))

    async def _fetch_policies(self) -> Policies | None:
        """Detect the server product and return its policies, or None if it is unknown."""
        if self._policies is None:
            root = await self._entries.fetch_root()
            if read_text(root, "vendorName").startswith(("389", "Red Hat")):
                self._policies = Ds389(self._entries, self._now_s)
            elif not root.attributes or b"OpenLDAProotDSE" in root.get_values("objectClass"):
                self._policies = openldap.OpenLdap(self._entries, root, self._base, self._now_s)
        return self._policies
