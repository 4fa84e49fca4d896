"""Finds the passwords that remain in a compose project's files after `compose adopt`."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from strongroom.cluster.features.adopt.credentials import Findings, Resolved, read_compose_secret
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Move, Text, extract, inserts_of
from strongroom.cluster.features.adopt.project import environment_of, mapping, words_of
from strongroom.cluster.features.imports.patterns import PLACEHOLDER
from strongroom.cluster.protocol.errors import InvalidRequest


@dataclass(frozen=True, slots=True)
class Original:
    """A password that is still in the compose project's files, with the name of its secret."""

    secret: str
    value: str = field(repr=False)


def find_originals(resolved: Resolved, move: Move) -> list[Original]:
    """Return the passwords of an adopted service that are still in the project's files."""
    found = (Original(*pair) for pair in _find_values(resolved, move))
    return list(
        dict.fromkeys(original for original in found if original.value not in {"", PLACEHOLDER})
    )


def find_removed(resolved: Resolved, move: Move, present: Findings) -> list[str]:
    """Return the secrets that a service would lack if it started without the override file.

    These are the secrets whose values were removed from the project's files. `present` has the
    credentials that the service's settings still contain. It helps to recognise a password after
    the user has edited the text around it.
    """
    service = mapping(resolved.configuration, "services", move.service)
    environment = environment_of(service)
    keys = [
        credential.key
        for credential in present.credentials()
        if PLACEHOLDER not in credential.value
    ]
    known = {credential.value for credential in present.credentials()}
    texts = [
        (variable.name, variable.text, environment.get(variable.name) or "")
        for variable in move.variables
    ]
    for key in WORD_FIELDS:
        copy = tuple(part for word in move.words(key) for part in word)
        texts.append((key, copy, "".join(words_of(service, key) or ())))
    removed = {file.secret for file in move.files if file.key not in keys}
    for key, text, now in texts:
        secrets = [insert.secret for insert in inserts_of(text)]
        values = extract(text, now) or {}
        # Earlier releases moved placeholders, and names after `-A`, which no longer count.
        found = keys.count(key) + sum(
            resolved.is_stand_in(value) or (key not in keys and value in known)
            for value in (values.get(secret, "") for secret in secrets)
        )
        if found < len(secrets) or {"", PLACEHOLDER}.intersection(values.values()):
            removed.update(secrets)
    return sorted(removed)


def find_hidden_edits(resolved: Resolved, move: Move) -> list[str]:
    """Return the names of the settings that the user has edited without effect.

    The override file has its own copy of each adopted variable or command. That copy hides any
    later edit of the original. A changed password does not count as an edit.
    """
    service = mapping(resolved.configuration, "services", move.service)
    environment = environment_of(service)
    edited = [
        variable.name
        for variable in move.variables
        if (now := environment.get(variable.name))
        and now != PLACEHOLDER
        and extract(variable.text, now) is None
    ]
    return edited + [
        key
        for key in WORD_FIELDS
        if getattr(move, key) is not None
        and (words := words_of(service, key))
        and not _are_same_words(move.words(key), words)
    ]


def find_assembled(resolved: Resolved, move: Move) -> list[str]:
    """Return the variables like `${A}:${B}` whose whole value is stored as one secret."""
    environment = environment_of(mapping(resolved.configuration, "services", move.service))
    whole = (
        variable.name
        for variable in move.variables
        if len(variable.text) == 1 and environment.get(variable.name)
    )
    return [name for name in whole if resolved.is_assembled(move.service, name)]


def _are_same_words(copy: Sequence[Text], words: Sequence[str]) -> bool:
    """Return whether the command in `words` equals its `copy` in the override file.

    Any text is accepted where the copy has a secret. Word boundaries are ignored, because removing
    a password from the command may have removed a whole word.
    """
    text = tuple(part for word in copy for part in word)
    return len(words) <= len(copy) and extract(text, "".join(words)) is not None


def _find_values(resolved: Resolved, move: Move) -> Iterator[tuple[str, str]]:
    service = mapping(resolved.configuration, "services", move.service)
    environment = environment_of(service)
    for variable in move.variables:
        yield from (extract(variable.text, environment.get(variable.name) or "") or {}).items()
    for key in WORD_FIELDS:
        copy, words = move.words(key), words_of(service, key) or ()
        for text, word in zip(copy, words, strict=False):
            # Where the word of a removed value is gone, the next word has taken its place.
            if len(words) >= len(copy) or (word,) not in copy:
                yield from (extract(text, word) or {}).items()
    for file in move.files:
        with suppress(InvalidRequest):
            yield file.secret, read_compose_secret(resolved, file.key)
