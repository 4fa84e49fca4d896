"""Parses LDAP attribute values as text, booleans, integers and times (RFC 4517 §3.3)."""

import re
from datetime import datetime
from typing import Final

from strongroom.cluster.features.sign_on.ldap.searches import Entry, SearchFailed

_NUMBER: Final = re.compile(r"-?[0-9]{1,20}")
_TIME: Final = re.compile(r"(\d{8})(\d\d)(\d\d)?(\d\d)?(?:[.,](\d+))?(Z|[+-]\d\d(?:\d\d)?)")


def read_text(entry: Entry, attribute: str) -> str:
    """Return the first value of an LDAP attribute as text, or "" if the attribute is absent."""
    return next(iter(entry.get_values(attribute)), b"").decode(errors="replace").strip()


def is_on(entry: Entry, attribute: str) -> bool:
    """Return whether a boolean LDAP attribute is present and true."""
    return read_text(entry, attribute).lower() in {"true", "on", "yes", "1"}


def read_number(entry: Entry, attribute: str, default: int = 0) -> int:
    """Return an LDAP attribute as an integer, or `default` if the attribute is absent.

    Raises SearchFailed if the value is not a number.
    """
    text = read_text(entry, attribute)
    if text and not _NUMBER.fullmatch(text):
        raise SearchFailed(f"{attribute} is not a number")
    return int(text or default)


def read_time(entry: Entry, attribute: str, default: float = float("inf")) -> float:
    """Return an LDAP GeneralizedTime attribute in Unix seconds, or `default` if it is absent.

    Raises SearchFailed if the value is malformed.
    """
    text = read_text(entry, attribute)
    if not text:
        return default
    try:
        return _parse_time(text)
    except ValueError:
        raise SearchFailed(f"{attribute} is not a time") from None


def _parse_time(text: str) -> float:
    match = _TIME.fullmatch(text)
    if match is None:
        raise ValueError
    date, hour, minute, second, fraction, zone = match.groups()
    if date.startswith("0000"):
        return 0.0  # OpenLDAP's "since always"; Python has no year 0
    start = datetime.fromisoformat(f"{date}T{hour}{minute or '00'}{zone}")
    last_unit_s = 1 if second else 60 if minute else 3600
    return start.timestamp() + int(second or 0) + float(f"0.{fraction or 0}") * last_unit_s
