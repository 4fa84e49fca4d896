"""Prints coloured and wrapped lines on a terminal.

Import this module only where `output.is_for_people` is true. A `Span` holds its colour separately
from its text, and `write_line` adds the colour codes after `printable` has escaped the text. So
text from users cannot inject an escape sequence.
"""

import os
import re
import sys
import unicodedata
from collections.abc import Sequence
from enum import StrEnum
from itertools import groupby, islice
from typing import Final, NamedTuple

from strongroom.cluster.client.cluster_flag import add_flag
from strongroom.cluster.client.output import clear_progress
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.printable import printable
from strongroom.cluster.protocol.wrapping import WORD, break_into_rows


class Tone(StrEnum):
    """The text styles and colours, named by purpose; the values are ANSI escape code parameters."""

    PLAIN = ""
    STRONG = "1"
    FAINT = "2"
    BAD = "31"
    GOOD = "32"
    WARN = "33"


class Span(NamedTuple):
    """Text in one colour."""

    text: str
    tone: Tone = Tone.PLAIN


_STATES: Final = {
    Tone.GOOD: "active completed done healthy ok primary ready running valid verified",
    Tone.WARN: "drain joining paused pause pending released retiring rolled rolling "
    "staged starting unknown waiting",
    Tone.BAD: "damaged down evicted expired exposed failed failing locked must refused revoked "
    "unhealthy unreachable unresponsive",
}
_TONES: Final = {state: tone for tone, states in _STATES.items() for state in states.split()}


def tone_of(state: str) -> Tone:
    """Return the colour for a state such as "ready" or "failed", mostly by its first word."""
    if state.endswith(
        (" failed", " down", " unresponsive", " notified")
    ):  # such as "restart failed"
        return Tone.BAD
    return _TONES.get(re.split("[ ,:_]", state, maxsplit=1)[0], Tone.PLAIN)


def text_width(text: str) -> int:
    """Return the number of terminal columns that `text` occupies when it is printed."""
    text = printable(text)
    return len(text) if text.isascii() else sum(map(_character_width, text))


def _character_width(character: str) -> int:
    if unicodedata.category(character) in {"Mn", "Me"}:
        return 0
    return 2 if unicodedata.east_asian_width(character) in {"W", "F"} else 1


def fit_names(names: Sequence[str], width: int) -> str:
    """Join as many names as fit into `width` columns, as in "a, b and 9 more".

    The first name is always included, and no name is truncated.
    """
    if text_width(whole := ", ".join(names)) <= width:
        return whole
    shown = 1
    while text_width(join_first(names, shown + 1)) <= width:
        shown += 1
    return join_first(names, shown)


def write_line(*parts: str | Span) -> None:
    """Print the parts as one line, however long it is."""
    is_coloured = not os.environ.get("NO_COLOR") and os.environ.get("TERM", "") not in {"", "dumb"}
    line = ""
    for text, tone in map(_as_span, parts):
        safe = printable(add_flag(text))
        line += f"\x1b[{tone}m{safe}\x1b[0m" if is_coloured and tone and safe else safe
    clear_progress()
    sys.stdout.write(f"{line.rstrip(' ')}\n")


def write_wrapped(*parts: str | Span, first: str | Span = "", indent: str | None = None) -> None:
    """Print `parts`, separated by spaces and wrapped to the terminal's width.

    `first` is the prefix of the first line. `indent` is the prefix of later lines, and defaults to
    spaces as wide as `first`. Words, and commands in backticks, are never split across lines.
    """
    first_width = text_width(_as_span(first).text)
    indent = " " * first_width if indent is None else indent
    words = [
        Span(word, tone)
        for text, tone in map(_as_span, parts)
        for word in WORD.findall(printable(add_flag(text)))
    ]
    rows = break_into_rows([word.text for word in words], first_width, len(indent))
    remaining = iter(words)
    for number, row in enumerate(rows or [[]]):
        line = [indent if number else first]
        for tone, run in groupby(islice(remaining, len(row)), key=lambda word: word.tone):
            line += [Span(" ".join(word.text for word in run), tone), " "]
        write_line(*line)


def _as_span(part: str | Span) -> Span:
    return Span(part) if isinstance(part, str) else part
