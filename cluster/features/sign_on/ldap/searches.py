"""The conditions, results and errors of directory searches."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple


class ServerFailed(Exception):  # noqa: N818  # the caller tries the next server
    """Raised when an LDAP server cannot be used. The message gives the reason."""


class SearchFailed(ServerFailed):
    """Raised when an LDAP search fails but the connection is still usable."""


class ResponseTooLarge(ServerFailed):
    """Raised when an LDAP message exceeds the size limit. The connection is then unusable."""


class Match(NamedTuple):
    """An LDAP search condition on a single attribute."""

    attribute: str
    value: bytes | None = None
    """The value to match, or None to match any value."""
    is_negated: bool = False


type Condition = Sequence[Match] | str
"""A search condition: a list of alternative matches, or a filter string (RFC 4515).

A filter string must never contain a name that a user typed.
"""
ANY_ENTRY: Final = ((Match("objectClass"),),)


@dataclass(frozen=True, slots=True)
class Entry:
    """An entry that a search found."""

    dn: str
    attributes: Mapping[str, Sequence[bytes]]
    """The attribute values, by lower-case attribute name."""

    def get_values(self, attribute: str) -> Sequence[bytes]:
        """Return the values of an attribute; none if it is absent or hidden."""
        return self.attributes.get(attribute.lower(), ())

    def get_texts(self, attribute: str) -> list[str]:
        """Return the values of an attribute as text."""
        return [value.decode(errors="replace") for value in self.get_values(attribute)]
