"""Parses LDAP distinguished names (DNs) and server URLs. This module does no I/O.

One DN has many spellings, because LDAP ignores case and the spaces around separators, and has two
ways to escape a character. DNs are therefore normalised before they are compared. Source: RFC 4514,
RFC 4516.
"""

import re
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from strongroom.cluster.protocol.errors import InvalidRequest

MAX_DN: Final = 2048
_PAIR: Final = re.compile(
    r" *([A-Za-z][A-Za-z0-9-]*|[0-9][0-9.]*) *=((?:[^\\,+]|\\.)*)([,+]|\Z)", re.DOTALL
)
_ESCAPE: Final = re.compile(rb"\\(?:([0-9A-Fa-f]{2})|(.))", re.DOTALL)
_SPECIAL: Final = frozenset('\\,+"<>;')
_PORTS: Final = {"ldaps": 636, "ldap": 389}
_URL: Final = re.compile(r"ldaps?://[A-Za-z0-9._:\[\]-]{1,260}/?")


class Server(NamedTuple):
    """A directory server."""

    url: str
    host: str
    port: int
    uses_start_tls: bool


def parse_server(url: str) -> Server:
    """Parse an `ldap://` or `ldaps://` URL. Raises InvalidRequest if the URL is invalid."""
    with suppress(ValueError):
        parts = urlsplit(url)
        if _URL.fullmatch(url) and parts.hostname and parts.port != 0:
            parts.hostname.encode("idna")  # refuses empty and overlong labels
            port = parts.port or _PORTS[parts.scheme]
            return Server(url, parts.hostname, port, uses_start_tls=parts.scheme == "ldap")
    raise InvalidRequest(
        "a directory's address reads ldaps://HOST[:PORT], or ldap://HOST[:PORT] for StartTLS"
    )


def normalise_dn(text: str) -> str | None:
    """Return the normal form of a DN, or None for a text that is not a DN."""
    if len(text) > MAX_DN:
        return None
    normal, position, separator = "", 0, ","
    while separator:
        pair = _PAIR.match(text, position)
        if pair is None or (value := _normalise_value(pair[2])) is None:
            return None
        position, separator = pair.end(), pair[3]
        normal += f"{pair[1].lower()}={value}{separator}"
    return normal if len(normal) <= MAX_DN else None


def parent_of(dn: str) -> str:
    """Return the parent of a normalised DN, or "" if it has none.

    For example, the parent of `uid=bob,ou=staff,dc=org` is `ou=staff,dc=org`.
    """
    return next((dn[pair.end() :] for pair in _PAIR.finditer(dn) if pair[3] == ","), "")


def is_within(dn: str, base: str) -> bool:
    """Return whether a normalised DN is `base` or lies below it."""
    while dn and dn != base:
        dn = parent_of(dn)
    return bool(dn)


def domain_of(dn: str) -> str:
    """Return the DNS domain of a normalised DN: `dc=example,dc=org` gives `example.org`."""
    return ".".join(pair[2] for pair in _PAIR.finditer(dn) if pair[1] == "dc")


def escape_for_server(dn: str) -> str:
    """Return a DN with each `=` in its values escaped. RFC 4514 allows that; Samba requires it."""

    def escape(pair: re.Match[str]) -> str:
        value = re.sub(r"(\\.)|=", lambda found: found[1] or "\\3d", pair[2])
        return f"{pair[1]}={value}{pair[3]}"

    return _PAIR.sub(escape, dn)


def _normalise_value(escaped: str) -> str | None:
    text = escaped.strip(" ")
    if (len(text) - len(text.rstrip("\\"))) % 2:
        text += " "  # the last space was escaped
    try:
        value = _ESCAPE.sub(_unescape, text.encode()).decode()
    except UnicodeError:
        return None
    ends = {0, len(value) - 1}
    return (
        "".join(_normalise_character(character, at in ends) for at, character in enumerate(value))
        or None
    )


def _unescape(escape: re.Match[bytes]) -> bytes:
    return escape[2] or bytes.fromhex(escape[1].decode())


def _normalise_character(character: str, is_at_end: bool) -> str:
    if character in _SPECIAL or (is_at_end and character in " #"):
        return f"\\{character}"
    if not character.isprintable():
        return "".join(f"\\{byte:02x}" for byte in character.encode())
    # The Kelvin sign also lowers to "k", but a server may take it for another group's name.
    lower = character.lower()
    return lower if lower.upper() == character else character
