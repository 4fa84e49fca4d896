"""Queries an LDAP directory: finds a person, verifies a password, and resolves nested groups.

All searches run as the *reader*, the cluster's LDAP service account. Two limits of OpenLDAP shape
the searches:

- It limits the size of a result, even in a paged search. So people are looked up one at a time.
- It returns nothing for the shortcuts `memberOf` and LDAP_MATCHING_RULE_IN_CHAIN. So nested groups
  are resolved one level at a time.

Source: docs/how-to/sign-on.md#connect-ldap-or-active-directory.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from msgspec.structs import replace

from strongroom.cluster.features.sign_on.ldap import names, searches
from strongroom.cluster.features.sign_on.ldap.memberships import POSIX_GROUP, Memberships
from strongroom.cluster.features.sign_on.ldap.presets import PRESETS, choose_people
from strongroom.cluster.features.sign_on.ldap.states.reader import StateReader
from strongroom.cluster.features.sign_on.ldap.subjects import make_subject, read_subject
from strongroom.cluster.pki.ca_files import tls_context
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.directory import Directory

if TYPE_CHECKING:
    from strongroom.cluster.features.sign_on.ldap.connection import Connection


@dataclass(frozen=True, slots=True)
class Account:
    """A person's LDAP entry, with the name, id and account state parsed from it."""

    entry: searches.Entry
    dn: str
    """The distinguished name, spelled as the server returned it."""
    normal_dn: str
    subject: str
    """The person's stable identifier, which survives a rename or move of the entry."""
    name: str
    """The login name as stored in the LDAP entry, or empty if that attribute is not readable."""
    why_disabled: str


class Reader:
    """Looks up people and groups over one LDAP connection, caching group memberships.

    Its methods raise ServerFailed on errors.
    """

    def __init__(self, connection: Connection, settings: Directory, now_s: float) -> None:
        self.url = connection.server.url
        self.connection = connection
        self.settings = settings
        self.states = StateReader(connection, settings, now_s)
        self._preset = PRESETS[settings.preset]
        self._now_s = now_s
        self._people = choose_people(settings)
        self._id_attribute = settings.id_attribute or self._preset.id_attribute
        self._keys = [
            [searches.Match(self._id_attribute)],
            [searches.Match(settings.name_attribute)],
        ]
        self._with_members = [searches.Match(name) for name in self._preset.member_attributes]
        self._memberships = Memberships(connection, settings)
        self._by_dn: dict[str, Account | None] = {}

    def vary(self, **changes: object) -> Reader:
        """Return a new `Reader` on the same connection, with `changes` applied to its settings."""
        return Reader(self.connection, replace(self.settings, **changes), self._now_s)

    @cached_property
    def full(self) -> Reader:
        """A copy of this reader with the setting `--full-schema` turned on.

        That setting recognises more kinds of entries, such as POSIX groups and primary groups. The
        copy shares this reader's connection.
        """
        return self.vary(full_schema=True)

    async def fetch_by_name(self, name: str) -> list[Account]:
        """Return the LDAP accounts whose login name is `name`.

        More than one result means that the login is ambiguous. If a second account shares the
        matching account's id, it is returned too, whatever its name.
        """
        found = await self.fetch_accounts(
            [searches.Match(self.settings.name_attribute, name.encode())]
        )
        return await self._add_twins(found)

    async def fetch_by_subject(self, subject: str) -> Account | None:
        """Return the LDAP account whose stable id is `subject`.

        Returns None unless exactly one visible account has that id.
        """
        value = read_subject(self.settings, subject)
        if value is None:
            return None
        found = await self._add_twins(
            await self.fetch_accounts([searches.Match(self._id_attribute, value)])
        )
        return found[0] if len(found) == 1 else None

    async def _add_twins(self, found: list[Account]) -> list[Account]:
        """If `found` has exactly one account, return it with any *twin*: an account with its id.

        Otherwise `found` is returned unchanged. Twins are possible only with a custom
        `--id-attribute`. The search ignores `--person-filter`, because an excluded twin may still
        have an operator record.
        """
        if not self.settings.id_attribute or len(found) != 1:
            return found
        same_id = [
            searches.Match(self._id_attribute, found[0].entry.get_values(self._id_attribute)[0])
        ]
        return await self._fetch_accounts(self.settings.base, [*self._keys, same_id], limit=2)

    async def fetch_by_dn(self, dn: str) -> Account | None:
        """Return the account at `dn`.

        Returns None if the entry is not a person, or lacks a visible name or id.
        """
        if dn not in self._by_dn:
            found = await self._fetch_accounts(dn, [*self._people, *self._keys], subtree=False)
            self._by_dn[dn] = next(iter(found), None)
        return self._by_dn[dn]

    async def fetch_accounts(
        self, matches: Sequence[searches.Match], limit: int = 0
    ) -> list[Account]:
        """Return the LDAP accounts that satisfy at least one of the conditions in `matches`."""
        return await self._fetch_accounts(self.settings.base, [*self._people, matches], limit=limit)

    async def _fetch_accounts(
        self,
        base: str,
        conditions: Sequence[searches.Condition],
        *,
        subtree: bool = True,
        limit: int = 0,
    ) -> list[Account]:
        keys = (self._id_attribute, self.settings.name_attribute, *self._preset.person_keys)
        wanted = list(dict.fromkeys((*keys, *self.states.attributes)))
        found = await self.connection.search(base, conditions, wanted, subtree=subtree, limit=limit)
        return [self._read_account(entry) for entry in found]

    def _read_account(self, entry: searches.Entry) -> Account:
        try:
            (value,) = entry.get_values(self._id_attribute)
            subject = make_subject(self.settings, value)
        except ValueError:
            raise searches.SearchFailed(
                f"the reader cannot read {self._id_attribute} as one id; check its rights, or "
                "choose another --id-attribute"
            ) from None
        # Of several names always the same one, whichever was typed.
        name = min(entry.get_values(self.settings.name_attribute), default=b"")
        normal_dn = names.normalise_dn(entry.dn)
        if normal_dn is None:
            raise searches.SearchFailed("an entry's name cannot be read")
        why_disabled = self.states.why_ended(entry)
        return Account(
            entry, entry.dn, normal_dn, subject, name.decode(errors="replace"), why_disabled
        )

    async def fetch_groups(self, account: Account, known: Iterable[str] = ()) -> frozenset[str]:
        """Return the normalised DNs of all groups that contain `account`, even indirectly.

        `known` lists additional groups that the account is assumed to belong to.
        """
        return await self._memberships.fetch(account.entry, known)

    async def fetch_entry(self, dn: str, attributes: Sequence[str] = ()) -> searches.Entry | None:
        """Return the LDAP entry at `dn`, or None if it is missing or not readable."""
        found = await self.connection.search(dn, searches.ANY_ENTRY, attributes, subtree=False)
        return next(iter(found), None)

    async def check_searchable(self) -> None:
        """Raise SearchFailed if the LDAP server fails even a trivial search for the base DN."""
        await self.sees(self.settings.base)

    async def sees(self, dn: str, *conditions: searches.Condition) -> bool:
        """Return whether the LDAP entry at `dn` is visible and meets all `conditions`."""
        return bool(
            await self.connection.search(dn, conditions or searches.ANY_ENTRY, subtree=False)
        )

    async def sees_people(self, base: str, *conditions: searches.Condition) -> bool:
        """Return whether the reader can find any person under `base` who meets `conditions`.

        The person's name and id must both be searchable, because logins and checks depend on them.
        """
        return await self._sees_any(base, *self._people, *self._keys, *conditions)

    async def _sees_any(self, base: str, *conditions: searches.Condition) -> bool:
        return bool(await self.connection.search(base, conditions, limit=1))

    # A reader without rights gets success and no entries. So absence counts only where the reader
    # still sees others of the same kind, or sees that the unit is empty.

    async def proves_person_gone(self, dn: str, groups: Collection[str]) -> bool:
        """Return whether a person who was not found is provably gone, and not just hidden.

        A search cannot tell a deleted entry from an entry that the reader has no right to see. So
        this method looks for indirect proof, such as visible people in the same organisational
        unit. `dn` and `groups` are the person's last known DN and groups.
        """
        unit = names.parent_of(dn)
        if not names.is_within(dn, self.settings.base):
            unit = self.settings.base  # an admin has set another base since
        if await self.sees_people(unit) or await self._is_empty(unit):
            return True
        if await self.sees(dn, *searches.ANY_ENTRY, *self._keys) and await self.sees_people(
            self.settings.base
        ):
            return True  # the entry is visible, but the settings do not take it for a person
        # Groups continue to list a hidden entry, but Active Directory takes a deleted one out.
        if not groups or await self._memberships.fetch(
            searches.Entry(names.escape_for_server(dn), {})
        ):
            return False
        if self.settings.full_schema and not await self._has_listing_group(groups):
            return False
        return all([await self.proves_group_left(group) for group in groups])

    async def _has_listing_group(self, groups: Collection[str]) -> bool:
        """Return whether at least one of a missing person's former `groups` surely listed their DN.

        Only then does the absence of the DN from all groups suggest that the person was deleted.
        POSIX groups and primary groups do not list DNs in the first place.
        """
        posix = [group for group in groups if await self.sees(group, [POSIX_GROUP])]
        # In Active Directory, any one group may have been the primary group.
        choices = [[group] for group in groups] if self.settings.preset == "ad" else [posix]
        for unlisted in choices:
            if await self._memberships.fetch_above(unlisted) >= set(groups):
                return False
        return True

    async def proves_group_left(self, group: str) -> bool:
        """Return whether the reader would have seen a person's membership of `group`.

        If so, a person who was not found in the group has really left it. If not, access controls
        may be hiding the membership.
        """
        base = self.settings.group_base
        any_group = [*self._with_members, POSIX_GROUP]
        if not names.is_within(group, base):
            return await self._sees_any(base, any_group)
        # The only POSIX group may have lost its last member, so other groups prove nothing.
        if await self.sees(group, [searches.Match("structuralObjectClass", POSIX_GROUP.value)]):
            return not self.settings.full_schema or await self._may_search(group, "memberUid")
        if await self.sees(group, [POSIX_GROUP]) and await self._may_search(group, "member"):
            return True
        if await self.sees(group):
            return await self._sees_any(base, self._with_members)
        unit = names.parent_of(group)
        return await self._sees_any(unit, any_group) or await self._is_empty(unit)

    async def _may_search(self, dn: str, attribute: str) -> bool:
        """Return whether the reader has permission to search by `attribute` in the entry at `dn`.

        The test uses a filter that is always true: "the attribute is present or absent". Without
        the permission, even that filter does not match (RFC 4511 §4.5.1.7).
        """
        return await self.sees(dn, f"(|({attribute}=*)(!({attribute}=*)))")

    async def _is_empty(self, unit: str) -> bool:
        found = await self.connection.search(
            unit, searches.ANY_ENTRY, ["hasSubordinates"], subtree=False
        )
        return any(b"FALSE" in entry.get_values("hasSubordinates") for entry in found)


class Servers:
    """The servers of an LDAP directory, with failover. The last working server is tried first."""

    def __init__(self, settings: Directory, authorities: str) -> None:
        """Parse the server URLs and the CA certificates. Raises InvalidRequest if invalid."""
        self.settings = settings
        self.authorities = authorities
        self._servers = [names.parse_server(url) for url in settings.urls]
        self._context = tls_context(authorities)

    @classmethod
    def of(cls, directory: Directory, authorities: str, cached: Servers | None) -> Servers:
        """Return a `Servers` object for the given LDAP settings and CA certificates.

        `cached` is the result of an earlier call. It is returned again if nothing has changed,
        because it remembers which server worked last.
        """
        if cached and (cached.settings, cached.authorities) == (directory.settings, authorities):
            return cached
        return cls(directory.settings, authorities)

    async def read[T](self, now_s: float, work: Callable[[Reader], Awaitable[T]]) -> T:
        """Call `work` with a `Reader` for each LDAP server in turn, until a call succeeds.

        Returns that call's result. Raises Unavailable if all servers fail.
        """
        failures = []
        for server in tuple(self._servers):
            try:
                with closing(await self._open(server)) as connection:
                    await self._bind_reader(connection)
                    return await work(Reader(connection, self.settings, now_s))
            except searches.ServerFailed as error:
                failures.append(f"{server.url}: {error}")
                self._servers.remove(server)
                self._servers.append(server)
        raise _unavailable(failures)

    async def _open(self, server: names.Server) -> Connection:
        # sansldap takes time and memory, which managers without a directory do not need.
        from strongroom.cluster.features.sign_on.ldap.connection import Connection

        return await Connection.open(server, self._context)

    async def _bind_reader(self, connection: Connection) -> None:
        password = self.settings.reader_password
        if not await connection.bind(self.settings.reader, password):
            raise searches.ServerFailed("it refuses the reader's name or password")

    async def accepts(self, dn: str, password: SecretBytes) -> bool:
        """Return whether `password` is correct for the LDAP account `dn`.

        Only one server is asked, because each server would count a wrong password towards a
        lockout. Raises Unavailable if that server fails.
        """
        server = self._servers[0]
        try:
            with closing(await self._open(server)) as connection:
                return await connection.bind(dn, password)
        except searches.ServerFailed as error:
            raise _unavailable([f"{server.url}: {error}"]) from None


def _unavailable(failures: Sequence[str]) -> Unavailable:
    return Unavailable(f"the directory cannot be used ({'; '.join(sorted(failures))})")
