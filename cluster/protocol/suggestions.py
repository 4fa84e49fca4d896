"""Suggests what a user meant by an unknown flag or command.

Users follow a suggestion without reading the help, so a wrong suggestion does harm. Suppose a user
types `--remove-secret db`. The flag `--secret` looks similar. But it would keep `db` and detach all
other secrets.

So a suggestion must match the typed flag in two ways: in its *noun* (`secret`), and in its
*direction* (add or remove). Only one-letter typos are corrected. This module imports only the
standard library.
"""

import re
from collections.abc import Collection, Sequence
from difflib import get_close_matches
from enum import Enum, auto
from typing import Final, NamedTuple


class _Direction(Enum):
    PLAIN = auto()
    ADD = auto()
    REMOVE = auto()


class _Meaning(NamedTuple):
    noun: str
    direction: _Direction


_ADDING: Final = ("add", "append", "attach", "enable", "set", "with")
_REMOVING: Final = (
    *("clear", "del", "delete", "detach", "disable", "drop", "no", "none", "off", "remove"),
    *("revoke", "rm", "un", "unset", "without"),
)
_SAME: Final = {
    "add": ("create",),
    "cat": ("get",),
    "create": ("add",),
    "del": ("rm",),
    "delete": ("rm",),
    "describe": ("inspect", "show"),
    "destroy": ("rm",),
    "edit": ("update",),
    "enroll": ("enrol",),
    "get": ("inspect", "show"),
    "list": ("ls",),
    "new": ("create", "add"),
    "put": ("create",),
    "read": ("get", "inspect"),
    "remove": ("rm",),
    "revert": ("rollback",),
    "set": ("update", "create"),
    "show": ("inspect",),
    "start": ("run",),
    "tasks": ("ps",),
    "uncordon": ("activate",),
    "undo": ("rollback",),
    "undrain": ("activate",),
    "unpause": ("resume",),
    "--json": ("--format",),
    "--no-healthcheck": ("--health-rm",),
    "--no-wait": ("--detach",),
    "--output": ("--format",),
    "--uninstall": ("--remove",),
    "-d": ("--detach",),
    "-e": ("--env",),
    "-o": ("--output", "--format"),
    "-y": ("--yes",),
}
"""Maps command and flag names known from other tools to their Strongroom equivalents.

If there are several equivalents, the first that the current command supports is suggested.
"""
_FLAG: Final = re.compile(r"-[a-zA-Z]|--[a-z][a-z_-]{0,30}")
_SHORTEST_WORD: Final = 4
"""The minimum length of a word in which a wrong letter counts as a typo.

In a shorter word, changing a letter often gives another valid word, as with `get` and `set`.
"""
_SHORTEST_ABBREVIATION: Final = 3


def name_unknown_flag(flag: str) -> str:
    """Return the error message for an unknown flag.

    The message includes `flag` only if it looks like a flag name. Other text that starts with `-`
    could be a secret value.
    """
    return f"unknown flag {flag}" if _FLAG.fullmatch(flag) else "unknown flag"


def suggest_command(word: str, known: Collection[str]) -> list[str]:
    """Return the command in `known` that the user probably meant by `word`.

    The result is a list with one command, or an empty list if there is no good guess.
    """
    return _find_synonym(word, known) or _correct(word.lower(), known)


def suggest_flags(flag: str, known: Collection[str]) -> list[str]:
    """Return the `known` flags that the user may have meant by the unknown `flag`.

    There can be several: `--label` may suggest both `--label-add` and `--label-rm`.
    """
    if same := _find_synonym(flag, known):
        return same
    meanings = {name: _read_meaning(name[2:].split("-")) for name in known if name[1] == "-"}
    vocabulary = {word for name in meanings for word in name[2:].split("-")}
    vocabulary = (vocabulary | {"add", "remove"}) - {"no", "none"}  # `node` is no slip for `none`
    words = [
        corrected
        for word in re.findall(r"[^-_]+", flag.lower())
        for corrected in _correct_flag_word(word, vocabulary)
    ]
    noun, direction = _read_meaning(words)
    found = {name: way for name, (other, way) in meanings.items() if noun and other == noun}
    if direction is _Direction.PLAIN:
        if not found and len(noun) >= _SHORTEST_ABBREVIATION:
            found = {name: way for name, (other, way) in meanings.items() if other.startswith(noun)}
        return [*found] if set(found.values()) - {_Direction.REMOVE} else []
    if direction is _Direction.ADD and direction not in found.values():
        direction = _Direction.PLAIN  # beside --secret-add, --secret replaces; alone, it adds
    return [name for name, way in found.items() if way is direction]


def describe_suggestions(names: Sequence[str]) -> str:
    """Return a suffix for an error message, such as "; did you mean `ls`?".

    The result is "" if `names` is empty.
    """
    if len(names) > 1:
        return f"; this command has {', '.join(names[:-1])} and {names[-1]}"
    return f"; did you mean `{names[0]}`?" if names else ""


def _find_synonym(word: str, known: Collection[str]) -> list[str]:
    return [name for name in _SAME.get(word, ()) if name in known][:1]


def _correct(word: str, known: Collection[str]) -> list[str]:
    """Return a list with the word in `known` that is one typo away from `word`, if any.

    The lengths may differ by one letter at most. Two extra letters could reverse the meaning, as in
    `lock` and `unlock`.
    """
    of_like_length = [name for name in known if abs(len(name) - len(word)) <= 1]
    length = max(len(word), _SHORTEST_WORD)
    return get_close_matches(word, of_like_length, 1, cutoff=(length - 1) / length)


def _correct_flag_word(word: str, vocabulary: Collection[str]) -> list[str]:
    """Correct the spelling of one word of a flag's name. `vocabulary` has the valid words.

    The result is usually a list of one word. But the prefixes `un` and `no` are split off:
    `unconfine` gives `["un", "confine"]`.
    """
    if word in vocabulary or word in _ADDING or word in _REMOVING:
        return [word]
    for prefix in ("un", "no"):
        if word.startswith(prefix) and word.removeprefix(prefix) in vocabulary:
            return [prefix, word.removeprefix(prefix)]
    return _correct(word, vocabulary) or [word]


def _read_meaning(words: Sequence[str]) -> _Meaning:
    """Return the noun and direction of the flag whose name consists of `words`.

    For example, `["secret", "rm"]` has the noun `secret` and the direction REMOVE. A bare
    `--remove` has no noun. Suggestions need a matching noun, so that flag is never suggested.
    """
    directions = [word for word in words if word in _ADDING or word in _REMOVING]
    if not directions or words == ["detach"]:
        return _Meaning("-".join(words), _Direction.PLAIN)
    noun = "-".join(word for word in words if word not in directions)
    is_removal = any(word in _REMOVING for word in directions)
    return _Meaning(noun, _Direction.REMOVE if is_removal else _Direction.ADD)
