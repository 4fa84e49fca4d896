"""Wraps text to the terminal's width, so that a suggested command can still be copied whole.

Import this module only for output to a terminal: `shutil` loads every compression library, which
would slow the start of each command in a script. Callers pass text through `printable` first.
"""

import re
import shutil
import textwrap
from collections.abc import Sequence

_INDENT = 2
_COMMAND_INDENT = 4
_GLUE = "\0"
"""Stands for a space at which `textwrap` must not break. Printable text never contains it."""

_COMMAND = r"""(?x)
    # After these words, a message only mentions a command: "if `strongroom dev` runs".
    (?<!\b(?:if|of|by))(?<!\bthe)(?<!\bthat)(?<!\b(?:after|until|which|while))(?<!\banother)
    \ (?P<bracket>\()?(?P<quote>`|"(?=strongroom\ ))
    # Backticks also mark flags and settings. A command follows "run", or names a known program.
    (?: (?<=\brun\ `)(?!-)
      | (?=(?:[^\s`]*/)?(?:strongroom[\w-]*|sudo|docker[\w-]*|systemctl|journalctl|small-cluster
           |cosign|kubectl|mount|ssh-keygen)\ )
      | (?=\w[^`]*\ \|\ strongroom\ ) )
    # A quoted argument may contain a backtick.
    (?P<command>(?:'[^']*'|[^`'])+?)(?P=quote)
    (?(bracket)\)?)(?P<punctuation>[),;:.?]*)(?=\ |$)
"""
_NOTES = r"( \([^`]*\))?"
"""Matches the end of a message, where notes such as a request's id may follow in brackets."""
_NEXT_STEP = r" then [^`;]*(;|$)"
"""Matches a further step that has no command, and so reads well in a row of its own."""
_ALTERNATIVE = r" (or|then)( [^\s;`]+){2,}"
WORD = re.compile(r"\(request \S+|(?:--[\w-]+|<) (?:[A-Z]{2}|\S+=)\S*|(?:`[^`]*`|\S)+")
"""Matches what stays on one line: a request's id, a flag with its value, quoted code, or a word."""


def screen_width() -> int:
    """Return the width of the terminal on standard output, in columns."""
    return shutil.get_terminal_size().columns


def break_into_rows(
    words: Sequence[str], first_indent: int, indent: int, width: int
) -> list[list[str]]:
    """Return the words of each row. A word is never split, even if it contains spaces.

    The first row begins after `first_indent` columns, and the others after `indent` columns.
    """
    rows = textwrap.wrap(
        " ".join(word.replace(" ", _GLUE) for word in words),
        width,
        initial_indent=" " * first_indent,
        subsequent_indent=" " * indent,
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [[word.replace(_GLUE, " ") for word in row.split()] for row in rows]


def wrap_sentence(line: str) -> list[str]:
    """Return `line` in rows that fit the terminal. All rows but the first are indented."""
    rows: list[str] = []
    _add_words(rows, WORD.findall(line))
    return rows


def lay_out_error(line: str) -> list[str]:
    """Return an error in rows that fit the terminal.

    A command that ends a sentence gets its own row, however long it is. That row has no backticks
    or punctuation, so that it can be copied whole. Any other command stays in its sentence.
    """
    rows: list[str] = []
    start = 0
    for found in _find_final_commands(line):
        before, command = line[start : found.start()], found["command"]
        if ")" in found["punctuation"]:  # the closing bracket is dropped, so the opening one is too
            before = "; ".join(before.rsplit(" (", 1))
        words = WORD.findall(re.sub(": run$", "; run", before.rstrip(",;:")) + ":")
        if len(words) == 1 and rows:  # a lone "see:" is no sentence
            continue
        _add_words(rows, [*words[:-2], " ".join(words[-2:])])
        spare = screen_width() - len(command)
        rows.append(" " * (spare if 0 <= spare < _COMMAND_INDENT else _COMMAND_INDENT) + command)
        start = found.end()
    _add_words(rows, WORD.findall(line[start:]))
    return rows


def _find_final_commands(line: str) -> list[re.Match[str]]:
    """Return the commands that end a sentence or a step, or that an alternative follows.

    The alternative must have such a command too. On a line of its own, any other command would cut
    its sentence in two.
    """
    final: list[re.Match[str]] = []
    for found in reversed([*re.finditer(_COMMAND, line)]):
        rest = line[found.end() :]
        ends_sentence = re.search("[;.?]", found["punctuation"]) or re.fullmatch(_NOTES, rest)
        alternative = line[found.end() : final[0].start()] if final else ""
        if ends_sentence or re.match(_NEXT_STEP, rest) or re.fullmatch(_ALTERNATIVE, alternative):
            final.insert(0, found)
    return final


def _add_words(rows: list[str], words: Sequence[str]) -> None:
    """Append `words` to `rows`, beginning in a new row."""
    for row in break_into_rows(words, _INDENT if rows else 0, _INDENT, screen_width()):
        text = " ".join(row)
        is_indented = rows and _INDENT + len(text) <= screen_width()
        rows.append(" " * _INDENT + text if is_indented else text)
