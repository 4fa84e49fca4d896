"""Prints coloured and wrapped lines on a terminal.

Import this module only where `output.is_for_people` is true. A `Span` holds its colour separately
from its text, and `Screen` adds the colour codes after `printable` has escaped the text. So
text from users cannot inject an escape sequence.
"""

import os
import re
import sys
import unicodedata
from collections.abc import Iterable, Sequence
from enum import StrEnum
from functools import cached_property
from itertools import groupby, islice
from operator import itemgetter
from typing import Final, NamedTuple

from strongroom.cluster.client.cluster_flag import add_flag
from strongroom.cluster.client.output import clear_progress
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.printable import printable
from strongroom.cluster.protocol.wrapping import WORD, break_into_rows, screen_width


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


_Escaped = tuple[str, Tone]
"""The text of a `Span` after `printable`, and its tone."""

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


class Screen:
    """Formats lines for the terminal's width and colours, which it looks up once.

    The lookups take longer than formatting a line, so a long report uses one `Screen` throughout.
    """

    def __init__(self) -> None:
        is_dumb = os.environ.get("TERM", "") in {"", "dumb"}
        self._is_coloured = not is_dumb and not os.environ.get("NO_COLOR")

    @cached_property
    def _width(self) -> int:
        return screen_width()

    def format_line(self, *parts: str | Span) -> str:
        """Return the text that `write_line` prints."""
        line = "".join([self._colour(*span) for span in _escape(parts)])
        return f"{line.rstrip(' ')}\n"

    def format_wrapped(
        self, *parts: str | Span, first: str | Span = "", indent: str | None = None
    ) -> str:
        """Return the text that `write_wrapped` prints."""
        ((first_text, first_tone),) = _escape([first])
        first_width = text_width(first_text)
        indent = " " * first_width if indent is None else indent
        prefix, lines = self._colour(first_text, first_tone), []
        for row in self._break_into_rows(_escape(parts), first_width, len(indent)):
            runs = [
                self._colour(" ".join([text for text, _ in run]), tone)
                for tone, run in groupby(row, key=itemgetter(1))
            ]
            lines.append(f"{prefix}{' '.join(runs)}".rstrip(" ") + "\n")
            prefix = indent
        return "".join(lines)

    def _break_into_rows(
        self, spans: list[_Escaped], first_indent: int, indent: int
    ) -> list[list[_Escaped]]:
        """Return the pieces of text in each row, between which the row has one space."""
        spans = [span for span in spans if span[0]]
        line = " ".join([text for text, _ in spans])
        # Splitting into words takes most of the time, and such a line would come out the same.
        if first_indent + len(line) <= self._width and "  " not in f" {line} ":
            return [spans]
        words = [(word, tone) for text, tone in spans for word in WORD.findall(text)]
        rows = break_into_rows([word for word, _ in words], first_indent, indent, self._width)
        remaining = iter(words)
        return [list(islice(remaining, len(row))) for row in rows] or [[]]

    def _colour(self, text: str, tone: Tone) -> str:
        return f"\x1b[{tone}m{text}\x1b[0m" if self._is_coloured and tone and text else text


def write_line(*parts: str | Span) -> None:
    """Print the parts as one line, however long it is."""
    clear_progress()
    sys.stdout.write(Screen().format_line(*parts))


def write_wrapped(*parts: str | Span, first: str | Span = "", indent: str | None = None) -> None:
    """Print `parts`, separated by spaces and wrapped to the terminal's width.

    `first` is the prefix of the first line. `indent` is the prefix of later lines, and defaults to
    spaces as wide as `first`. Words, and commands in backticks, are never split across lines.
    """
    clear_progress()
    sys.stdout.write(Screen().format_wrapped(*parts, first=first, indent=indent))


def _escape(parts: Iterable[str | Span]) -> list[_Escaped]:
    spans = [(part, Tone.PLAIN) if isinstance(part, str) else part for part in parts]
    return [(printable(add_flag(text)), tone) for text, tone in spans]
