"""Finds imported values that contain a copy of another secret, such as a URL's password. Pure.

Such a copy would not be updated when the secret is rotated.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from strongroom.cluster.features.imports.entries import Entry
from strongroom.cluster.features.imports.patterns import Needle, find_embedded, looks_secret
from strongroom.cluster.protocol.entry_parts import is_part_of
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.text import decode_text

_SEARCHED_LENGTH: Final = 2048
"""How many leading characters of each imported value are searched for copies of other secrets.

The limit is needed because every pair of entries is compared. URLs are shorter than this.
"""
_SHORTEST: Final = 4
_UNIQUE_LENGTH: Final = 12
"""The minimum length at which any occurrence of a password counts as a copy.

A shorter password might equal a user or host name by chance. It counts as a copy only where a
password is expected, for example after `password=`.
"""


def find_copies(entries: Sequence[Entry], attached: Collection[str]) -> Iterator[tuple[Entry, str]]:
    """Yield (entry, variable name) for each secret variable that is copied into an entry.

    For example, DATABASE_URL may contain the value of DB_PASSWORD. The copied variable is usually
    among `entries`. It can also be in `attached`, which lists the service's variables from earlier
    imports.
    """
    texts = {
        entry.key: _read_start(entry.value.reveal())
        for entry in entries
        if not is_part_of(entry.key, entry.field)
    }
    needles = {
        key: Needle(text, is_word=len(text) < _UNIQUE_LENGTH)
        for key, text in texts.items()
        if _SHORTEST <= len(text) < _SEARCHED_LENGTH // 2 and looks_secret(key, text)
    }
    # Of equal values, the first is the original.
    originals = {
        spelling: key
        for key, needle in reversed(needles.items())
        for spelling in needle.spellings()
    }
    for entry in entries:
        text = _read_start(entry.value.reveal())
        keys = [key for key in _find_expanded(entry, text) if key in texts or key in attached]
        keys += [
            key
            for spelling, key in originals.items()
            if spelling in text and key != entry.key and needles[key].is_in(text, entry.key)
        ]
        yield from ((entry, key) for key in dict.fromkeys(keys))


def _read_start(value: bytes) -> str:
    """Return the beginning of `value`, or "" if it is no text."""
    try:
        return decode_text(value, "the value")[:_SEARCHED_LENGTH]
    except InvalidRequest:
        return ""


def _find_expanded(entry: Entry, text: str) -> Iterator[str]:
    """Yield the names of the secret variables that `entry` includes with `${NAME}`.

    A variable is secret if it looks like a credential, or if the entry uses it as a password, as in
    a URL. `text` is the beginning of the entry's final value.
    """
    if not entry.expansions:
        return
    passwords = {text[found.start : found.end] for found in find_embedded(text)}
    value = entry.value.reveal()
    for key, start, end in entry.expansions:
        inserted = _read_start(value[start:end])
        if inserted in passwords or looks_secret(key, inserted):
            yield key


def describe_copy(entry: Entry, key: str, *, has_service: bool) -> str:
    """Return a warning that `entry` contains a copy of the secret variable named `key`.

    The warning suggests flags that fix this. `has_service` says whether `--service` was already
    given.
    """
    repair = "import with --templates" + ("" if has_service else " and --service NAME")
    if all(expansion.key != key for expansion in entry.expansions):
        repair = (
            f"in a .env file, write ${{{key}}} in its place and {repair}, or see "
            "docs/how-to/secrets.md#a-secret-inside-a-config-file"
        )
    return (
        f"{entry.where}: {entry.key} contains a copy of {key}, which keeps the old value after a "
        f"rotation; {repair}"
    )
