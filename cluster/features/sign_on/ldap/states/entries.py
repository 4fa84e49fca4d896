"""Reads LDAP entries, and distinguishes absent attributes from hidden attributes.

A server's response looks the same whether an attribute is absent or hidden by access controls. A
search with the filter `(!(name=*))` tells the two apart. It matches if the attribute is really
absent. It does not match if the attribute is hidden, or is unknown to the schema (RFC 4511
§4.5.1.7).
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from strongroom.cluster.features.sign_on.ldap.searches import ANY_ENTRY, Entry, Match, SearchFailed
from strongroom.cluster.features.sign_on.ldap.states.values import read_text

if TYPE_CHECKING:
    from strongroom.cluster.features.sign_on.ldap.connection import Connection


class Entries:
    """Reads directory entries, and caches them for the lifetime of a connection."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._visible: dict[tuple[str, ...], Entry] = {}
        self._lacking: dict[tuple[str, ...], bool] = {}
        self._unknown: set[str] = set()

    async def fetch_visible(self, dn: str, attributes: Sequence[str]) -> Entry:
        """Return the readable `attributes` of the LDAP entry `dn`.

        If the entry is missing or hidden, the result has no attributes.
        """
        key = (dn, *attributes)
        if key not in self._visible:
            found = await self.connection.search(
                dn, ANY_ENTRY, ["objectClass", *attributes], subtree=False
            )
            self._visible[key] = found[0] if found else Entry(dn, {})
        return self._visible[key]

    async def fetch_root(self) -> Entry:
        """Return the root DSE, the entry in which the server describes itself."""
        return await self.fetch_visible("", ("vendorName", "namingContexts", "subschemaSubentry"))

    async def fetch(self, dn: str, attributes: Sequence[str]) -> Entry:
        """Return the LDAP entry `dn` with the requested `attributes`.

        Raises SearchFailed if the entry is not readable, or if access controls hide an attribute.
        """
        entry = await self.fetch_visible(dn, attributes)
        if not entry.attributes:
            raise SearchFailed(f"the reader cannot read {dn}")
        await self.check_complete(entry, attributes)
        return entry

    async def check_complete(self, entry: Entry, attributes: Sequence[str]) -> None:
        """Check that the server has not withheld any of `attributes` from the fetched `entry`.

        An attribute that the entry really lacks is no problem. Raises SearchFailed if access
        controls hide an attribute.
        """
        omitted = [
            name for name in attributes if not entry.get_values(name) and name not in self._unknown
        ]
        if not omitted or await self._lacks(entry.dn, *omitted):
            return
        hidden = [
            name
            for name in omitted
            if await self._may_exist(name) and not await self._lacks(entry.dn, name)
        ]
        if hidden:
            raise SearchFailed(f"the reader cannot read {', '.join(hidden)}")

    async def _lacks(self, dn: str, *attributes: str) -> bool:
        key = (dn, *attributes)
        if key not in self._lacking:
            absent = [(Match(name, is_negated=True),) for name in attributes]
            self._lacking[key] = bool(await self.connection.search(dn, absent, subtree=False))
        return self._lacking[key]

    async def _may_exist(self, attribute: str) -> bool:
        """Return whether the LDAP schema defines `attribute`; True if the schema is hidden."""
        dn = read_text(await self.fetch_root(), "subschemaSubentry")
        types = (await self.fetch_visible(dn, ["attributeTypes"])).get_values("attributeTypes")
        if types and f"'{attribute}'".lower().encode() not in b" ".join(types).lower():
            self._unknown.add(attribute)
        return attribute not in self._unknown
