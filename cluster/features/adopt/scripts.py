"""Prevents shell injection by secret values in `sh -c` and `CMD-SHELL` scripts. Pure.

A script is rewritten to load the secrets into shell variables from a file in the secrets volume.
Each secret in the script is replaced by a correctly quoted reference to its variable. A script with
syntax that this module cannot parse is left unchanged, and the user gets a warning.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.features.adopt.moves import Move, Text, as_texts, inserts_of

SHELL: Final = ("/bin/sh", "-c")
_VALUE: Final = "\0"
"""The marker for a secret's position. It is NUL, which no argument can contain."""
_SHELLS: Final = r"(?:a|ba|da|k|z)?sh"
_SHELL_CALL: Final = re.compile(
    rf"(?<![^ /]){_SHELLS}(?= (?:\S+ )*-[a-z]*c)(?: -[a-z]*o \w+| -[a-z-]+)+$"
)
_INTERPRETER: Final = re.compile(
    rf"(?<![\w.-])(?:{_SHELLS}|eval|trap|su|runuser|ssh|watch|flock|chroot|docker)(?![\w./-])"
)
"""Matches commands such as `eval` and `ssh`, in which secrets cannot be quoted safely.

Some of them, like `eval`, run their arguments as code. Others, like `ssh`, run a command in a place
without the secrets volume.
"""
_UNFOLLOWED: Final = re.compile(r"`|<<|\(\(|\$'|\$\{(?!\w+\})|[\\$]\0|\bcase\b")
_LEXEMES: Final = {
    "'": re.compile(r"(?s)."),
    '"': re.compile(r"(?s)\\.|\$\(|."),
    ")": re.compile(r"(?s)\\.#?|(?<![^\s;&|(])#[^\n\0]*|."),
}
"""The patterns that read the next token of a shell script, depending on the quoting.

The key is `'` inside single quotes, `"` inside double quotes, and `)` outside quotes.
"""
_OPENERS: Final = {"'": {}, '"': {"$(": ")"}, ")": {"(": ")", "'": "'", '"': '"'}}
_REFERENCES: Final = {"'": "'\"${%s}\"'", '"': "${%s}", ")": '"${%s}"'}


def protect_scripts(move: Move) -> Move:
    """Return `move` with its `sh -c` scripts changed to read secrets from shell variables.

    That prevents shell injection. If no script can be rewritten, `move` is returned unchanged.
    """
    protected = replace(move, scripts_read_values=True)
    return move if started_words(protected) == started_words(move) else protected


def started_words(move: Move) -> dict[str, list[Text]]:
    """Return the commands that a service's wrapper scripts start after loading the secrets.

    The key "entrypoint" has the main program with all its arguments, and the key "healthcheck" has
    the healthcheck. Each command is a list of words.
    """
    test = move.words("healthcheck")
    shell = as_texts(SHELL) if test[:1] == (("CMD-SHELL",),) else ()
    started = {
        "entrypoint": [*move.words("entrypoint"), *move.words("command")],
        "healthcheck": [*shell, *test[1:]],
    }
    if move.scripts_read_values:
        for words in started.values():
            if (at := _find_script(words)) and _has_raw_value(words[at : at + 1]):
                words[at] = _with_variables(move, words[at])
    return started


def list_script_warnings(move: Move) -> Iterator[str]:
    """Yield a warning for each command in which a secret's value could run as shell code."""
    for key, words in started_words(move).items():
        if _has_raw_value(words) and _INTERPRETER.search(_outline(words)):
            yield (
                f"{move.service} ({key}): a rotated value may run as shell code there; use only "
                "letters and digits in it"
            )


def _outline(words: Sequence[Text]) -> str:
    return " ".join(
        "".join(part if isinstance(part, str) else _VALUE for part in word) for word in words
    )


def _has_raw_value(words: Sequence[Text]) -> bool:
    """Return whether the words contain a secret that is not percent-encoded.

    A percent-encoded value has no character that a shell interprets.
    """
    return any(not insert.url for word in words for insert in inserts_of(word))


def _find_script(words: Sequence[Text]) -> int | None:
    """Return the index of SCRIPT in a command such as `sh -c SCRIPT`, or None."""
    for at in reversed(range(len(words))):
        before = _outline(words[:at])
        if call := _SHELL_CALL.search(before):
            return None if _INTERPRETER.search(before[: call.start()]) else at
    return None


def _with_variables(move: Move, text: Text) -> Text:
    script, inserts = _outline([text]), inserts_of(text)
    is_outlined = script.count(_VALUE) == len([*inserts_of(text)])
    if not is_outlined or _UNFOLLOWED.search(script) or _INTERPRETER.search(script):
        return text
    written, closers, at = f"{move.shell_start()}; ", [")"], 0
    while closers and (found := _LEXEMES[closers[-1]].match(script, at)):
        lexeme, at, closer = found[0], found.end(), closers[-1]
        if lexeme == _VALUE:
            lexeme = _REFERENCES[closer] % move.shell_name(next(inserts))
        elif lexeme == closer:
            closers.pop()
        elif lexeme in _OPENERS[closer]:
            closers.append(_OPENERS[closer][lexeme])
        written += lexeme
    return (written,) if closers == [")"] else text
