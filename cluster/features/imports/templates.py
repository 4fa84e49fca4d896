"""Splits an entry such as `URL=redis://app:${PASSWORD}@db` into a template and its parts. Pure.

Operators can read a template, so it has only placeholders. The text between the variables may
contain further credentials, and each piece of it becomes a secret, a *part*.

The names of the config and of its parts follow from the placeholders, never from a value. An entry
with other variables therefore gets new parts, and its service changes to them in one update.
"""

import hashlib
import re
from collections.abc import Container, Mapping
from typing import Final, NamedTuple

from strongroom.cluster.features.imports.entries import Entry, Expansion
from strongroom.cluster.protocol.entry_parts import part_target
from strongroom.cluster.protocol.secret_bytes import SecretBytes

_STEM_LENGTH: Final = 52
"""The maximum length of a name before the digest and the part number are appended."""
_URL_LOGIN: Final = re.compile(rb"://([^\s/?#@]*+)@")
_URL_SAFE: Final = re.compile(rb"[\w.~-]*")


class Template(NamedTuple):
    """A config that a node renders to an entry's value."""

    name: str
    entry: Entry
    text: str
    variables: frozenset[str]
    parts: Mapping[str, Entry]
    """The pieces of text between the variables, by the name of the secret for each."""


def split_entry(name: str, entry: Entry, secret_keys: Container[str]) -> Template:
    """Return an entry's template. `secret_keys`: the variables that its service has as secrets."""
    value, at = entry.value.reveal(), 0
    placeholders: list[str] = []
    parts: list[Entry] = []
    variables = set()

    def add_part(text: bytes) -> None:
        if text:
            target = part_target(entry.target, len(parts) + 1)
            parts.append(entry._replace(value=SecretBytes(text), field=target, expansions=()))
            placeholders.append(f'{{{{ secret "{target}" }}}}')

    for expansion in entry.expansions:
        if expansion.key in secret_keys and expansion.start >= at:
            add_part(value[at : expansion.start])
            placeholders.append(f'{{{{ secret "{expansion.key}"{_format_of(value, expansion)} }}}}')
            variables.add(expansion.key)
            at = expansion.end
    add_part(value[at:])
    text = "".join(placeholders)
    config = f"{name[:_STEM_LENGTH]}-{hashlib.sha256(f'{name} {text}'.encode()).hexdigest()[:8]}"
    named = {f"{config}-{number}": part for number, part in enumerate(parts, 1)}
    return Template(config, entry, text, frozenset(variables), named)


def is_template_of(name: str, config: str) -> bool:
    """Return whether a config is named as `split_entry` names the templates of an entry."""
    return bool(re.fullmatch(rf"{re.escape(name[:_STEM_LENGTH])}-[0-9a-f]{{8}}", config))


def _format_of(value: bytes, expansion: Expansion) -> str:
    """Return the `url` filter for a variable in the user or password of a URL, or "".

    The next password may contain a `/`. The filter is added only if it leaves the current value
    unchanged.
    """
    _, start, end = expansion
    is_login = any(
        login.start(1) <= start and end <= login.end(1) for login in _URL_LOGIN.finditer(value)
    )
    return " | url" if is_login and _URL_SAFE.fullmatch(value, start, end) else ""
