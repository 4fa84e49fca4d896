"""Carries the user's later edits of a variable or command into the override file. Pure.

The compose override file has its own copy of each adopted text, with references to secrets in place
of the passwords. If the user then edits the original text, the copy is outdated.

This module compares the two texts token by token, to find where the secrets belong in the edited
text. It allows for passwords that have been emptied or replaced by `PLACEHOLDER`. If the match is
uncertain, the copy stays unchanged, and `originals.find_hidden_edits` reports the edit.
"""

import re
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from typing import Final

from strongroom.cluster.features.adopt import credentials
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Insert, Move, Text, secrets_of
from strongroom.cluster.features.adopt.project import environment_of, mapping, words_of
from strongroom.cluster.features.imports.patterns import PLACEHOLDER

Lexeme = str | Insert | credentials.Credential
Aligned = list[list[Lexeme]]
"""A command or a variable's value, as a list of words.

Each word consists of literal text, placeholders for existing secrets, and new credentials.
"""

_LONGEST: Final = 128 * 1024
"""The maximum length of a text to compare.

Linux starts no program with a longer variable, and the comparison takes much memory.
"""
_CONTEXT: Final = 200
"""How many unchanged tokens before and after the edits are included in the comparison."""
_NEXT_WORD: Final = "\0"
_VALUE: Final = "\1"
_LEXEME: Final = re.compile(rf"{PLACEHOLDER}|(?:(?!{PLACEHOLDER})\w)+|\n[ \t]*|.", re.DOTALL)
_EMPTIED: Final = re.compile(r"\0?\x01|\x01\0")
"""Matches a masked password in a command, with one adjacent word separator, if any.

Byte 1 stands for the password, and NUL for the separator. Both disappear when the password is
emptied in `.env`: `login $PASSWORD` becomes just `login`.
"""
_SETTING: Final = re.compile(r"\0?\w[\w.-]*\0?")


def align_copies(
    resolved: credentials.Resolved, move: Move, found: credentials.Findings
) -> dict[str, Aligned]:
    """Return new text for each outdated variable or command in the override file.

    The override file has copies of the service's settings. A copy becomes outdated when the user
    edits the original. The result is keyed by the setting's name.

    `found` has the service's current credentials. As a side effect, each credential that is already
    stored gets its secret's name in `Credential.recorded`.
    """
    changed = {}
    for key, copy in move.copies().items():
        present = _read_present(resolved, move, key, found)
        lexemes = None if present is None else _align(resolved, move, copy, present)
        if lexemes is not None and lexemes != _split_lexemes(copy):
            changed[key] = _join(lexemes)
    return changed


def list_added(words: Aligned) -> list[credentials.Credential]:
    """Return the credentials in `words` that are not yet stored as secrets."""
    return [part for word in words for part in word if isinstance(part, credentials.Credential)]


def is_copied(
    resolved: credentials.Resolved, move: Move | None, credential: credentials.Credential
) -> bool:
    """Return whether `compose adopt` has copied `credential` into the override file in clear."""
    words = move.copies().get(credential.key, ()) if move else ()
    needle = resolved.needle(credential.value)
    return any(needle.is_in(part) for word in words for part in word if isinstance(part, str))


def _read_present(
    resolved: credentials.Resolved, move: Move, key: str, found: credentials.Findings
) -> list[credentials.Pieces] | None:
    service = mapping(resolved.configuration, "services", move.service)
    if key in WORD_FIELDS:
        words = words_of(service, key)
        if not words or words[0] == "NONE" or key in move.own_fields:
            return None
        return found.words.get(key)
    variable = next(variable for variable in move.variables if variable.name == key)
    value = environment_of(service).get(key)
    is_whole = len(variable.text) == 1 and len(found.variables.get(key, ())) <= 1
    if not value or is_whole or key in found.sources:
        return None
    if variable.setting and (re.search(r"[{\n]", value) or value != value.strip()):
        return None  # its file cannot have that text
    if key not in found.variables:
        found.variables[key] = credentials.split_assignments(move.service, key, [value])
    return [found.variables[key]]


def _align(
    resolved: credentials.Resolved,
    move: Move,
    copy: Sequence[Text],
    present: Sequence[credentials.Pieces],
) -> list[Lexeme] | None:
    if sum(len(part) for word in present for part in word if isinstance(part, str)) > _LONGEST:
        return None
    old, new = _split_lexemes(copy), _split_lexemes(present)
    old_keys = [*map(_key_of, old)]
    # A value that the copy has as plain text is none of its secrets, and must match nothing.
    new_keys = [
        "" if _is_plain_in_copy(resolved, move, lexeme) else _key_of(lexeme) for lexeme in new
    ]
    lexemes: list[Lexeme] = []
    matched: list[tuple[Lexeme, Lexeme]] = []
    gone, added = set(), set()
    for tag, start, end, new_start, new_end in _compare(old_keys, new_keys):
        before, after = old[start:end], new[new_start:new_end]
        if tag == "equal":
            lexemes += before
            matched += zip(before, after, strict=True)
        elif (
            merged := _merge(before, after, begins_word=lexemes[-1:] == [_NEXT_WORD])
        ) is not None:
            lexemes += merged
            gone.update(old_keys[start:end])
            added.update(new_keys[new_start:new_end])
        else:
            return None
    # With reordered parts, one secret could take the place of another.
    if len(secrets_of(copy)) > 1 and any(key.isalnum() for key in gone & added):
        return None
    for insert, credential in matched:
        if isinstance(insert, Insert) and isinstance(credential, credentials.Credential):
            credential.recorded = insert.secret
    for credential in list_added([lexemes]):
        credential.recorded = ""
    return lexemes


def _compare(old: Sequence[str], new: Sequence[str]) -> Iterator[tuple[str, int, int, int, int]]:
    """Yield the `SequenceMatcher` opcodes that turn `old` into `new`.

    Most of the common prefix and suffix is not passed to the matcher, which takes quadratic time.
    """
    start = max(0, _count_equal(old, new) - _CONTEXT)
    rest = max(0, _count_equal(old[start:][::-1], new[start:][::-1]) - _CONTEXT)
    end, new_end = len(old) - rest, len(new) - rest
    yield "equal", 0, start, 0, start
    # With edits that are far apart, frequent signs such as spaces begin no match.
    is_long = end - start > 4 * _CONTEXT
    matcher = SequenceMatcher(None, old[start:end], new[start:new_end], autojunk=is_long)
    for tag, first, last, new_first, new_last in matcher.get_opcodes():
        yield tag, start + first, start + last, start + new_first, start + new_last
    yield "equal", end, len(old), new_end, len(new)


def _count_equal(old: Sequence[str], new: Sequence[str]) -> int:
    """Return the length of the common beginning."""
    pairs = enumerate(zip(old, new, strict=False))
    return next((at for at, (left, right) in pairs if left != right), min(len(old), len(new)))


def _is_plain_in_copy(resolved: credentials.Resolved, move: Move, lexeme: Lexeme) -> bool:
    return (
        isinstance(lexeme, credentials.Credential)
        and not resolved.needle(lexeme.value).is_word
        and is_copied(resolved, move, lexeme)
    )


def _merge(before: list[Lexeme], after: list[Lexeme], *, begins_word: bool) -> list[Lexeme] | None:
    """Merge two versions of a passage, or return None if the user's intention is unclear.

    `before` is from the override file, and `after` is from the user's file. A secret in `before` is
    never dropped, because `--remove-originals` may be what deleted it from the user's file.
    `begins_word` says whether the passage starts a word of a command.
    """
    old, new = ("".join(map(_key_of, lexemes)) for lexemes in (before, after))
    if PLACEHOLDER in after:
        return None  # its value is not known
    if _VALUE not in old:
        # A setting that is now empty may have come from an emptied variable.
        return None if not new and _SETTING.fullmatch(old) else after
    if _EMPTIED.fullmatch(old) and (not new or (old == _VALUE and re.match(r"[\s;&\0]", new))):
        return [*before, *after]
    if old == _VALUE and begins_word and new.startswith("--"):
        return [*before, _NEXT_WORD, *after]  # an option was added where the value's word is gone
    return None


def _key_of(lexeme: Lexeme) -> str:
    return lexeme if isinstance(lexeme, str) and lexeme != PLACEHOLDER else _VALUE


def _split_lexemes(words: Sequence[Sequence[Lexeme]]) -> list[Lexeme]:
    def split(word: Sequence[Lexeme]) -> Iterator[Lexeme]:
        yield _NEXT_WORD
        for part in word:
            yield from _LEXEME.findall(part) if isinstance(part, str) else [part]

    return [lexeme for word in words for lexeme in split(word)][1:]


def _join(lexemes: Sequence[Lexeme]) -> Aligned:
    words: Aligned = [[]]
    for lexeme in lexemes:
        word = words[-1]
        if lexeme == _NEXT_WORD:
            words.append([])
        elif isinstance(lexeme, str) and word and isinstance(word[-1], str):
            word[-1] += lexeme
        else:
            word.append(lexeme)
    return words
