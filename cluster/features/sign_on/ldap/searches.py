"""What a search in a directory takes and returns, and how it fails."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple


class ServerFailed(Exception):  # noqa: N818  # the caller tries the next server
    """A server cannot be used. The argument is the reason."""


class SearchFailed(ServerFailed):
    """A search ended with another result than success; the connection still works."""


class Match(NamedTuple):
    """A condition of a search."""

    attribute: str
    value: bytes | None = None
    """None: any value."""


@dataclass(frozen=True, slots=True)
class Entry:
    """An entry that a search found."""

    dn: str
    attributes: Mapping[str, Sequence[bytes]]
    """By name in lower case."""

    def get_values(self, attribute: str) -> Sequence[bytes]:
        """Return the values of an attribute; none if it is absent or hidden."""
        return self.attributes.get(attribute.lower(), ())
