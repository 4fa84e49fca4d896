"""Finds the LDAP groups that an entry belongs to, directly or through nested groups.

Normally a group lists its members by DN. `--full-schema` adds two more forms of membership:

- A group lists the person's `uid`.
- The person's entry names a primary group.

Source: RFC 2307.
"""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Final

from strongroom.cluster.features.sign_on.ldap.names import escape_for_server, normalise_dn
from strongroom.cluster.features.sign_on.ldap.presets import PRESETS, choose_people
from strongroom.cluster.features.sign_on.ldap.searches import Condition, Entry, Match, SearchFailed
from strongroom.cluster.store.records.directory import Directory

if TYPE_CHECKING:
    from strongroom.cluster.features.sign_on.ldap.connection import Connection

MAX_DEPTH: Final = 10
"""The maximum nesting depth of groups. A person's direct groups are level 1."""
MAX_GROUPS: Final = 1_000
POSIX_GROUP: Final = Match("objectClass", b"posixGroup")
RID_BYTES: Final = 4
"""The size of a relative id (RID), which numbers a user or group in Active Directory.

The RID is the last part of a binary security identifier (SID), in little-endian order.
"""
_MEMBERS_PER_SEARCH: Final = 50

_Search = tuple[Condition, ...]


class Memberships:
    """Looks up and caches LDAP group memberships. Its methods raise ServerFailed on errors."""

    def __init__(self, connection: Connection, settings: Directory) -> None:
        self._connection = connection
        self._settings = settings
        self._found: dict[_Search, list[Entry]] = {}
        # Parsing a DN is slow, and many people share each group.
        self._normalise_dn = cache(normalise_dn)
        self._list_spellings = cache(_list_spellings)

    async def fetch(self, entry: Entry, known: Iterable[str] = ()) -> frozenset[str]:
        """Return the normalised DNs of all groups that contain `entry`, even indirectly.

        `known` lists additional groups that the entry is assumed to belong to.
        """
        searches = self._plan_by_dn([entry.dn])
        if self._settings.full_schema:
            searches += [*_plan_by_primary_group(entry), *await self._plan_by_uid(entry)]
        return await self.fetch_above(known, searches)

    async def fetch_above(
        self, known: Iterable[str], first: Sequence[_Search] = ()
    ) -> frozenset[str]:
        """Return the groups in `known`, together with all groups that contain them, as DNs.

        Nesting is followed for up to `MAX_DEPTH` levels. The LDAP searches in `first` can supply
        further groups to start from.
        """
        is_full, groups = self._settings.full_schema, set(known)
        searches = [*first, *self._plan_by_dn(groups)]
        for _ in range(MAX_DEPTH):
            level = []
            for search in searches:
                for group in await self._search(search):
                    if (dn := self._normalise_dn(group.dn)) and dn not in groups:  # else a cycle
                        groups.add(dn)
                        # Samba finds nothing above some normal forms. Its own spelling gives
                        # people more groups than they had, so an admin has to choose that.
                        level.append(group.dn if is_full else dn)
                if len(groups) > MAX_GROUPS:
                    raise SearchFailed(
                        f"a person is in over {MAX_GROUPS:,} groups; narrow --group-base"
                    )
            searches = self._plan_by_dn(level)
        return frozenset(groups)

    async def _search(self, search: _Search) -> list[Entry]:
        if search not in self._found:
            base = self._settings.group_base
            self._found[search] = await self._connection.search(base, search, limit=MAX_GROUPS + 1)
        return self._found[search]

    def _plan_by_dn(self, members: Iterable[str]) -> list[_Search]:
        if self._settings.full_schema:
            members = {spelling for dn in members for spelling in self._list_spellings(dn)}
        attributes = PRESETS[self._settings.preset].member_attributes
        matches = tuple(Match(name, dn.encode()) for dn in sorted(members) for name in attributes)
        size = _MEMBERS_PER_SEARCH * len(attributes)
        return [(matches[start : start + size],) for start in range(0, len(matches), size)]

    async def _plan_by_uid(self, entry: Entry) -> list[_Search]:
        """Return the searches that would find the POSIX groups of the person in `entry`.

        A POSIX group lists its members by `uid` (user name), so there is one search for each of the
        person's uids. A uid that two people share is skipped, because a group could mean either
        person.
        """
        searches: list[_Search] = []
        for uid in entry.get_values("uid"):
            conditions = [*choose_people(self._settings), [Match("uid", uid)]]
            if len(await self._connection.search(self._settings.base, conditions, limit=2)) == 1:
                searches.append(((Match("memberUid", uid),),))
        return searches


def _list_spellings(dn: str) -> set[str]:
    """Return the spellings of `dn` to try in a search for the groups that contain it.

    A `=` inside a value can be written with or without an escape. One LDAP server, 389 Directory
    Server, treats these as different DNs, so both are needed.
    """
    normal = normalise_dn(dn) or dn
    escaped = escape_for_server(normal)
    return {dn} if escaped == normal else {dn, normal, escaped}


def _plan_by_primary_group(entry: Entry) -> list[_Search]:
    searches: list[_Search] = [
        ((POSIX_GROUP,), (Match("gidNumber", number),)) for number in entry.get_values("gidNumber")
    ]
    for sid, rid in zip(
        entry.get_values("objectSid"), entry.get_values("primaryGroupID"), strict=False
    ):
        try:
            group_sid = sid[:-RID_BYTES] + int(rid).to_bytes(RID_BYTES, "little")
        except ValueError, OverflowError:
            raise SearchFailed("the reader cannot read primaryGroupID") from None
        searches.append(((Match("objectSid", group_sid),),))
    return searches
