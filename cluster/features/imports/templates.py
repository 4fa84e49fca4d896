"""Splits an imported setting such as `URL=redis://app:${PASSWORD}@db` into a template and secrets.

Operators can read a template, so the template contains only placeholders. The literal text around
the variables may contain further credentials, so each piece of that text becomes a secret, called a
*part*.

The names of the template and its parts are derived from the placeholders, never from a value. So a
setting gets new parts when its variables change. The service can then switch to the new template
and parts in a single update. This module does no I/O.
"""

import hashlib
import re
from collections.abc import Container, Mapping
from typing import Final, NamedTuple

from strongroom.cluster.features.imports.entries import Entry, Expansion
from strongroom.cluster.protocol.entry_parts import part_target
from strongroom.cluster.protocol.secret_bytes import SecretBytes

_STEM_LENGTH: Final = 52
"""The maximum length of the stem, which is the readable first part of a template's name.

A template is named `STEM-DIGEST`, and its parts are named `STEM-DIGEST-1` and so on.
"""
_URL_LOGIN: Final = re.compile(rb"://([^\s/?#@]*+)@")
_URL_SAFE: Final = re.compile(rb"[\w.~-]*")


class Template(NamedTuple):
    """A config with placeholders, from which a node rebuilds the value of an imported setting."""

    name: str
    entry: Entry
    text: str
    variables: frozenset[str]
    parts: Mapping[str, Entry]
    """Maps the name of each part to its text.

    A part is a secret that holds literal text from around the variables, such as `redis://app:`.
    """


def split_entry(name: str, entry: Entry, secret_keys: Container[str]) -> Template:
    """Convert an imported setting into a template, with its literal text stored as secrets.

    `secret_keys` lists the variables that the service has as secrets. A reference to one of them
    becomes a placeholder. Any other variable's value counts as literal text. The names of the new
    objects are derived from `name`.
    """
    value, at = entry.value.reveal(), 0
    placeholders: list[str] = []
    parts: list[Entry] = []
    variables = set()

    def add_part(text: bytes) -> None:
        if text:
            target = part_target(entry.target, len(parts) + 1)
            # A part is no setting of its own, and may be only a space.
            part = entry._replace(field=target, expansions=(), is_setting=False)
            parts.append(part._replace(value=SecretBytes(text)))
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
    """Return whether the config named `config` looks like a template made for `name`.

    Only the names are compared: `split_entry` names a template by appending a digest to `name`.
    """
    return bool(re.fullmatch(rf"{re.escape(name[:_STEM_LENGTH])}-[0-9a-f]{{8}}", config))


def _format_of(value: bytes, expansion: Expansion) -> str:
    """Return " | url" if a variable's placeholder should percent-encode it, or else "".

    `expansion` is the variable's position in `value`. Encoding is needed in the `user:password`
    part of a URL, where a future password with a `/` would break the URL. But an import must not
    alter a value. So encoding is used only if it leaves the current value unchanged.
    """
    _, start, end = expansion
    is_login = any(
        login.start(1) <= start and end <= login.end(1) for login in _URL_LOGIN.finditer(value)
    )
    return " | url" if is_login and _URL_SAFE.fullmatch(value, start, end) else ""
