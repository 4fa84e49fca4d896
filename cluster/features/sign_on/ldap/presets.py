"""The object classes and attributes for people and groups in Active Directory and OpenLDAP."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from strongroom.cluster.features.sign_on.ldap.searches import Condition, Match
from strongroom.cluster.store.records.directory import Directory


class Preset(NamedTuple):
    """The object classes and attribute names that one type of LDAP server uses."""

    person: tuple[tuple[str, bytes], ...]
    """The (attribute, value) pairs that identify an LDAP entry as a person."""
    name_attribute: str
    id_attribute: str
    has_binary_id: bool
    member_attributes: tuple[str, ...]
    person_keys: tuple[str, ...]
    """The attributes of a person by which their POSIX and primary groups are found.

    These groups do not list their members by DN. For example, a POSIX group has each member's `uid`
    in its `memberUid`. `group_keys` lists the attributes on the group's side.
    """
    group_keys: tuple[str, ...]


PRESETS: Final[Mapping[str, Preset]] = {
    "ad": Preset(
        # Computers have the class `user` too, and contacts the category `person`.
        person=(("objectCategory", b"person"), ("objectClass", b"user")),
        name_attribute="sAMAccountName",
        id_attribute="objectGUID",
        has_binary_id=True,
        member_attributes=("member",),
        person_keys=("objectSid", "primaryGroupID"),
        group_keys=("objectSid",),
    ),
    "openldap": Preset(
        person=(("objectClass", b"person"),),
        name_attribute="uid",
        id_attribute="entryUUID",
        has_binary_id=False,
        member_attributes=("member", "uniqueMember"),
        person_keys=("uid", "gidNumber"),
        group_keys=("memberUid", "gidNumber"),
    ),
}
_PERSON_CLASSES: Final = (b"person", b"posixAccount", b"nsPerson")


def choose_people(settings: Directory) -> list[Condition]:
    """Return the search conditions that select people's entries."""
    if settings.person_filter:
        return [settings.person_filter]
    if settings.full_schema and settings.preset == "openldap":
        return [[Match("objectClass", name) for name in _PERSON_CLASSES]]
    return [[Match(name, value)] for name, value in PRESETS[settings.preset].person]
