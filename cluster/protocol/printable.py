"""Prepares text for a terminal: escapes control codes, and lays out error messages.

An error is written as one line, with its commands in backticks. A pipe gets that line, because
scripts parse it. A terminal would cut it in the middle of a word or command, so `fit_error` wraps
it there.

`strongroom-agent exec` loads this module at its start, and cannot load another to print an error:
by then it may run as a user who cannot read the package, or an upgrade may have replaced the files.
"""

import os

TYPE_CHECKING = False  # importing `typing` would slow down `strongroom-agent get`
if TYPE_CHECKING:
    from re import Match
    from typing import TextIO

_DEFAULT_WIDTH = 80
_INDENT = 2
_COMMAND_INDENT = 4
_FIRST_WIDE_CHARACTER = "\u1100"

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
_ALTERNATIVE = r" (or|then)( [^\s;`]+){2,}"
_WORD = r"\(request \S+|(?:--[\w-]+|<) (?:[A-Z]{2}|\S+=)\S*|\(?`[^`]*`\S*|\S+"
"""Matches what stays on one line: a request's id, a flag with its value, quoted code, or a word."""


def printable(text: str) -> str:
    """Return `text` with unprintable characters, such as terminal control codes, escaped."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


def quote_as_text(text: str) -> str:
    """Return the text of a template, node or server without the quotes that mark a command.

    Its author could otherwise plant a command that a message shows like our own advice.
    """
    return text.replace("`", "'").replace('"strongroom ', "'strongroom ")


def terminal_width(stream: "TextIO") -> int:
    """Return a terminal's width from $COLUMNS or from the terminal itself, or else 80."""
    if (given := os.environ.get("COLUMNS", "")).isdecimal() and int(given):
        return int(given)
    try:
        return os.get_terminal_size(stream.fileno()).columns or _DEFAULT_WIDTH
    except OSError:
        return _DEFAULT_WIDTH


def fit_error(message: str, stream: "TextIO | None") -> str:
    """Return `message` with a final newline, wrapped if `stream` is a terminal.

    A command that ends a sentence gets its own line, however long it is. That line has no backticks
    or punctuation, so that it can be copied whole. Any other command stays in its sentence.
    """
    if stream is None or not stream.isatty():
        return f"{message}\n"
    width = terminal_width(stream)
    return "".join(
        f"{row}\n" for line in message.split("\n") for row in _lay_out(printable(line), width)
    )


def wrap_words(line: str, width: int) -> list[str]:
    """Return `line` in rows of at most `width` columns. Text in backticks stays whole."""
    import re  # noqa: PLC0415  # only `get` has not loaded it yet

    rows: list[str] = []
    _add_words(rows, re.findall(_WORD, line), width)
    return rows


def _lay_out(line: str, width: int) -> list[str]:
    import re  # noqa: PLC0415  # as above

    rows: list[str] = []
    start = 0
    for found in _find_final_commands(line):
        before, command = line[start : found.start()], found["command"]
        if ")" in found["punctuation"]:  # the closing bracket is dropped, so the opening one is too
            before = "; ".join(before.rsplit(" (", 1))
        words = re.findall(_WORD, re.sub(": run$", "; run", before.rstrip(",;:")) + ":")
        if len(words) == 1 and rows:  # a lone "see:" is no sentence
            continue
        _add_words(rows, [*words[:-2], " ".join(words[-2:])], width)
        spare = width - _count_columns(command)
        rows.append(" " * (spare if 0 <= spare < _COMMAND_INDENT else _COMMAND_INDENT) + command)
        start = found.end()
    _add_words(rows, re.findall(_WORD, line[start:]), width)
    return rows


def _find_final_commands(line: str) -> "list[Match[str]]":
    """Return the commands that end a sentence, or that an alternative with such a command follows.

    On a line of its own, any other command would cut its sentence in two.
    """
    import re  # noqa: PLC0415  # as above

    final: list[Match[str]] = []
    for found in reversed([*re.finditer(_COMMAND, line)]):
        rest = line[found.end() :]
        ends_sentence = re.search("[;.?]", found["punctuation"]) or re.fullmatch(_NOTES, rest)
        alternative = line[found.end() : final[0].start()] if final else ""
        if ends_sentence or re.fullmatch(_ALTERNATIVE, alternative):
            final.insert(0, found)
    return final


def _add_words(rows: list[str], words: list[str], width: int) -> None:
    """Append `words` to `rows`, beginning in a new row."""
    for place, word in enumerate(words):
        if place and _count_columns(f"{rows[-1]} {word}") <= width:
            rows[-1] += f" {word}"
        else:
            is_indented = rows and _INDENT + _count_columns(word) <= width
            rows.append(" " * _INDENT + word if is_indented else word)


def _count_columns(text: str) -> int:
    """Return an upper bound of the width of `text`. The exact width would need `unicodedata`."""
    return len(text) + sum(char >= _FIRST_WIDE_CHARACTER for char in text)
