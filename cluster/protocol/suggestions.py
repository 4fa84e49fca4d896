"""Suggests the intended flag or command when a user types an unknown one.

People type a suggestion without reading its help, so a wrong one does harm: `--secret` in place of
`--remove-secret` keeps that secret and detaches all others. Flags are therefore matched by noun and
direction, and spelling corrects only slips of a letter. Standard library only.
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
    "--no-healthcheck": ("--health-none",),
    "--no-wait": ("--detach",),
    "--output": ("--format",),
    "--uninstall": ("--remove",),
    "-d": ("--detach",),
    "-e": ("--env",),
    "-o": ("--output", "--format"),
    "-y": ("--yes",),
}
"""Maps the commands and flags of other tools to ours; the first available match is suggested."""
_FLAG: Final = re.compile(r"-[a-zA-Z]|--[a-z][a-z_-]{0,30}")
_SHORTEST_WORD: Final = 4
"""The minimum length of a word in which a wrong letter counts as a typo.

In a shorter word, a wrong letter often makes another word: `get`, `set`.
"""
_SHORTEST_ABBREVIATION: Final = 3


def name_unknown_flag(flag: str) -> str:
    """Return the error message for an unknown flag.

    The word is quoted only if it looks like a flag, because a secret value may start with `-`.
    """
    return f"unknown flag {flag}" if _FLAG.fullmatch(flag) else "unknown flag"


def suggest_command(word: str, known: Collection[str]) -> list[str]:
    """Return the command that an unknown word stands for, if there is one."""
    return _find_synonym(word, known) or _correct(word.lower(), known)


def suggest_flags(flag: str, known: Collection[str]) -> list[str]:
    """Return the flag that the user probably meant or, if unclear, all flags with the same noun."""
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
    """Return the clause that follows the error, or ""."""
    if len(names) > 1:
        return f"; this command has {', '.join(names[:-1])} and {names[-1]}"
    return f"; did you mean `{names[0]}`?" if names else ""


def _find_synonym(word: str, known: Collection[str]) -> list[str]:
    return [name for name in _SAME.get(word, ()) if name in known][:1]


def _correct(word: str, known: Collection[str]) -> list[str]:
    """Return a list with the known word that differs from `word` by a typo, if there is one.

    The lengths may differ by only one letter: two more, such as `un`, `de` or `rm`, could reverse
    the meaning.
    """
    of_like_length = [name for name in known if abs(len(name) - len(word)) <= 1]
    length = max(len(word), _SHORTEST_WORD)
    return get_close_matches(word, of_like_length, 1, cutoff=(length - 1) / length)


def _correct_flag_word(word: str, vocabulary: Collection[str]) -> list[str]:
    """Correct the spelling of one word of a flag, and split off a prefix, as in `unconfine`."""
    if word in vocabulary or word in _ADDING or word in _REMOVING:
        return [word]
    for prefix in ("un", "no"):
        if word.startswith(prefix) and word.removeprefix(prefix) in vocabulary:
            return [prefix, word.removeprefix(prefix)]
    return _correct(word, vocabulary) or [word]


def _read_meaning(words: Sequence[str]) -> _Meaning:
    """Return a flag's noun and direction. `--remove` has no noun, so it is never suggested."""
    directions = [word for word in words if word in _ADDING or word in _REMOVING]
    if not directions or words == ["detach"]:
        return _Meaning("-".join(words), _Direction.PLAIN)
    noun = "-".join(word for word in words if word not in directions)
    is_removal = any(word in _REMOVING for word in directions)
    return _Meaning(noun, _Direction.REMOVE if is_removal else _Direction.ADD)
