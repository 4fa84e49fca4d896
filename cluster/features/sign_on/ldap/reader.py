"""Asks a directory about people: finds an entry, tests a password, and collects nested groups.

All searches run as the reader, an account of the cluster. People are looked up singly and groups
level by level, so no search needs paging, `memberOf` or Active Directory's chain rule: OpenLDAP
limits paged searches too, and answers the other two with nothing.

Source: docs/how-to/sign-on.md#connect-ldap-or-active-directory.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeVar
from uuid import UUID

from strongroom.cluster.features.sign_on.ldap.names import (
    Server,
    is_within,
    normalise_dn,
    parent_of,
    parse_server,
)
from strongroom.cluster.features.sign_on.ldap.presets import PRESETS
from strongroom.cluster.features.sign_on.ldap.searches import (
    Entry,
    Match,
    SearchFailed,
    ServerFailed,
)
from strongroom.cluster.features.sign_on.ldap.states.reader import StateReader
from strongroom.cluster.pki.ca_files import tls_context
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.directory import Directory

if TYPE_CHECKING:
    from strongroom.cluster.features.sign_on.ldap.connection import Connection

MAX_DEPTH: Final = 10
"""Levels of groups that count, with the person's own groups as the first."""
MAX_GROUPS: Final = 1_000
_MEMBERS_PER_SEARCH: Final = 50
_ANY_ENTRY: Final = ((Match("objectClass"),),)

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Account:
    """A person's entry."""

    dn: str
    """As the server wrote it."""
    normal_dn: str
    subject: str
    """The entry's UUID, which stays when it is renamed or moved."""
    name: str
    """The entry's own value of the name attribute; empty if the reader sees none."""
    why_disabled: str


class Reader:
    """Searches on one connection, and caches groups for its lifetime. Raises ServerFailed."""

    def __init__(self, connection: "Connection", settings: Directory, now_s: float) -> None:
        self.url = connection.server.url
        self._connection = connection
        self._settings = settings
        self._states = StateReader(settings.preset, now_s)
        self._preset = PRESETS[settings.preset]
        self._people = [(Match(name, value),) for name, value in self._preset.person]
        self._with_members = [Match(name) for name in self._preset.member_attributes]
        self._parents: dict[frozenset[str], frozenset[str]] = {}

    async def fetch_by_name(self, name: str) -> list[Account]:
        """Return the people whom the server takes this name for."""
        return await self._fetch_accounts(Match(self._settings.name_attribute, name.encode()))

    async def fetch_by_subject(self, subject: str) -> Account | None:
        """Return the person with this UUID, if the reader sees them."""
        value = UUID(subject).bytes_le if self._preset.has_binary_id else subject.encode()
        return next(iter(await self._fetch_accounts(Match(self._preset.id_attribute, value))), None)

    async def _fetch_accounts(self, match: Match) -> list[Account]:
        preset, settings = self._preset, self._settings
        state_attributes = await self._states.fetch_attribute_names()
        wanted = (preset.id_attribute, settings.name_attribute, *state_attributes)
        found = await self._connection.search(settings.base, [*self._people, (match,)], wanted)
        return [await self._read_account(entry) for entry in found]

    async def _read_account(self, entry: Entry) -> Account:
        preset = self._preset
        try:
            (value,) = entry.get_values(preset.id_attribute)
            subject = UUID(bytes_le=value) if preset.has_binary_id else UUID(value.decode())
        except ValueError:
            raise SearchFailed(f"the reader cannot read {preset.id_attribute}") from None
        # Of several names always the same one, whichever was typed.
        name = min(entry.get_values(self._settings.name_attribute), default=b"")
        normal_dn = normalise_dn(entry.dn)
        if normal_dn is None:
            raise SearchFailed("an entry's name cannot be read")
        why_disabled = await self._states.fetch_state(entry)
        return Account(
            entry.dn, normal_dn, str(subject), name.decode(errors="replace"), why_disabled
        )

    async def fetch_groups(self, dn: str, known: Iterable[str] = ()) -> frozenset[str]:
        """Return the normalised DNs of an entry's groups, of `known`, and of the groups above."""
        groups = set(known)
        level = frozenset({dn, *groups})
        for _ in range(MAX_DEPTH):
            level = await self._fetch_parents(level) - groups  # a cycle adds nothing new
            groups |= level
            if len(groups) > MAX_GROUPS:
                raise SearchFailed(
                    f"a person is in over {MAX_GROUPS:,} groups; narrow --group-base"
                )
        return frozenset(groups)

    async def _fetch_parents(self, members: frozenset[str]) -> frozenset[str]:
        if members not in self._parents:
            found, ordered = [], sorted(members)
            for start in range(0, len(ordered), _MEMBERS_PER_SEARCH):
                matches = [
                    Match(attribute, member.encode())
                    for member in ordered[start : start + _MEMBERS_PER_SEARCH]
                    for attribute in self._preset.member_attributes
                ]
                found += await self._connection.search(self._settings.group_base, [matches])
            self._parents[members] = frozenset(filter(None, (normalise_dn(e.dn) for e in found)))
        return self._parents[members]

    async def check_searchable(self) -> None:
        """Raise SearchFailed if the server fails the simplest search too."""
        await self.sees(self._settings.base)

    async def sees(self, dn: str) -> bool:
        """Return whether the reader finds an entry."""
        return bool(await self._connection.search(dn, _ANY_ENTRY, subtree=False))

    async def sees_people(self, base: str) -> bool:
        """Return whether the reader finds a person below `base`, by name and by UUID."""
        by_keys = [(Match(self._preset.id_attribute),), (Match(self._settings.name_attribute),)]
        return bool(await self._connection.search(base, self._people + by_keys, first_only=True))

    async def sees_members(self, base: str) -> bool:
        """Return whether the reader finds a group below `base` by its members."""
        return bool(await self._connection.search(base, [self._with_members], first_only=True))

    # A reader without rights gets success and no entries. So absence counts only where the reader
    # still sees others of the same kind, or sees that the unit is empty.

    async def proves_person_gone(self, dn: str, groups: Collection[str]) -> bool:
        """Return whether a person who is not found has left; last seen at `dn`, in `groups`."""
        unit = parent_of(dn)
        if not is_within(dn, self._settings.base):
            unit = self._settings.base  # an admin has set another base since
        if await self.sees_people(unit) or await self._is_empty(unit):
            return True
        # Groups continue to list a hidden entry, but Active Directory takes a deleted one out.
        if not groups or await self.fetch_groups(dn):
            return False
        return all([await self.proves_group_left(group) for group in groups])

    async def proves_group_left(self, group: str) -> bool:
        """Return whether the reader would have found a membership of this group."""
        base = self._settings.group_base
        if not is_within(group, base) or await self.sees(group):
            return await self.sees_members(base)
        unit = parent_of(group)
        return await self.sees_members(unit) or await self._is_empty(unit)

    async def _is_empty(self, unit: str) -> bool:
        found = await self._connection.search(unit, _ANY_ENTRY, ["hasSubordinates"], subtree=False)
        return any(b"FALSE" in entry.get_values("hasSubordinates") for entry in found)


class Servers:
    """The servers of a directory; the one that worked last is tried first."""

    def __init__(self, settings: Directory, authorities: str) -> None:
        """Raises InvalidRequest for a URL or certificates that cannot be read."""
        self.settings = settings
        self.authorities = authorities
        self._servers = [parse_server(url) for url in settings.urls]
        self._context = tls_context(authorities)

    @classmethod
    def of(cls, directory: Directory, authorities: str, cached: "Servers | None") -> "Servers":
        """Return `cached` if it is for these settings, because it knows which server works."""
        if cached and (cached.settings, cached.authorities) == (directory.settings, authorities):
            return cached
        return cls(directory.settings, authorities)

    async def read(self, now_s: float, work: Callable[[Reader], Awaitable[T]]) -> T:
        """Return what `work` reads from the first server that serves it. Raises Unavailable."""
        failures = []
        for server in tuple(self._servers):
            try:
                with closing(await self._open(server)) as connection:
                    await self._bind_reader(connection)
                    return await work(Reader(connection, self.settings, now_s))
            except ServerFailed as error:
                failures.append(f"{server.url}: {error}")
                self._servers.remove(server)
                self._servers.append(server)
        raise _unavailable(failures)

    async def _open(self, server: Server) -> "Connection":
        # sansldap takes time and memory, which managers without a directory do not need.
        from strongroom.cluster.features.sign_on.ldap.connection import Connection

        return await Connection.open(server, self._context)

    async def _bind_reader(self, connection: "Connection") -> None:
        password = SecretBytes(self.settings.reader_password)
        if not await connection.bind(self.settings.reader, password):
            raise ServerFailed("it refuses the reader's name or password")

    async def accepts(self, dn: str, password: SecretBytes) -> bool:
        """Return whether a password is a person's. Raises Unavailable.

        It is sent to one server only, because each server would count a wrong one.
        """
        server = self._servers[0]
        try:
            with closing(await self._open(server)) as connection:
                return await connection.bind(dn, password)
        except ServerFailed as error:
            raise _unavailable([f"{server.url}: {error}"]) from None


def _unavailable(failures: Sequence[str]) -> Unavailable:
    return Unavailable(f"the directory cannot be used ({'; '.join(sorted(failures))})")
