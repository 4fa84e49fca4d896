"""What differs between kinds of directories: the classes and attributes of people and groups."""

from collections.abc import Mapping
from typing import Final, NamedTuple


class Preset(NamedTuple):
    """The schema of a kind of directory."""

    person: tuple[tuple[str, bytes], ...]
    """Values that every person's entry has."""
    name_attribute: str
    id_attribute: str
    has_binary_id: bool
    member_attributes: tuple[str, ...]


PRESETS: Final[Mapping[str, Preset]] = {
    "ad": Preset(
        # Computers have the class `user` too, and contacts the category `person`.
        person=(("objectCategory", b"person"), ("objectClass", b"user")),
        name_attribute="sAMAccountName",
        id_attribute="objectGUID",
        has_binary_id=True,
        member_attributes=("member",),
    ),
    "openldap": Preset(
        person=(("objectClass", b"person"),),
        name_attribute="uid",
        id_attribute="entryUUID",
        has_binary_id=False,
        member_attributes=("member", "uniqueMember"),
    ),
}
