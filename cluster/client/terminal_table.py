"""Tables that fit a terminal. Each value is formatted by its type and its column's heading.

Empty columns are dropped. While the table is too wide even with its lists shortened, columns are
moved out of it, the least important first, to one of three places:

- below the table, if every row has the same value;
- below their rows, if they are sentences, states, versions or file names, or few rows use them;
- nowhere. The last line then names them.

No value is ever cut, and the columns that name a row stay, even if the line then wraps.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import groupby
from typing import Final

from strongroom.cluster.client import readable, terminal
from strongroom.cluster.client.output import cell
from strongroom.cluster.host.system import Clock

SEE_ALL: Final = "see `--format table` or `--format json`"
NOTHING: Final = terminal.Span("(none)", terminal.Tone.FAINT)
TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
_PERSON: Final = re.compile(r"spiffe://[^/ ]+/(operator|manager|node)/")
_GAP: Final = "  "
_FEW: Final = 4
"""The threshold for a sparse column: at most this many rows use it, or one row in this many."""

_NAMING: Final = {"ID", "NAME", "NODE", "SECRET", "SERVICE"}
_STATES: Final = {"AVAILABILITY", "HEALTH", "NODE STATE", "OUTCOME", "STATE", "STEP", "VERDICT"}
_SENTENCES: Final = {"ERROR", "HEALTH", "NEXT", "PROBLEM", "REASON", "THROUGH", "WAITS FOR", "WHY"}
_LAST: Final = {"MOUNTED", "TARGET", "VERSION"}
"""The columns that are moved out of the table last, unless moving them adds few lines."""
_NEEDED: Final = {"DESIRED", *_SENTENCES, *_STATES, *_LAST}
"""The columns that are never left out, unless they are minor."""
_MINOR: Final = (
    "ACKNOWLEDGED",
    "ALGORITHM",
    "MOUNTS",
    "SIZE",
    "SPEC",
    "TRUST DOMAIN",
    "JOIN ADDRESS",
    "CLUSTER",
    "TARGET",
    "RETIRES",
    "CREATED BY",
    "VALUE",
)
"""The columns that are left out first, in this order.

TARGET holds the file names, and counts as minor only if they are the same as the secrets' names.
"""


class _Place(Enum):
    TABLE = auto()
    BELOW_ROW = auto()
    BELOW_TABLE = auto()
    NOWHERE = auto()


@dataclass(eq=False)
class _Column:
    heading: str
    cells: list[list[str]]
    """Each row's cell, as a list of texts that is empty if the value is unset."""
    width: int
    is_minor: bool
    place: _Place = _Place.TABLE

    def texts(self, width: int | None = None) -> list[str]:
        """Return each row's text; with `width`, lists are shortened to it where they can be."""
        return [
            ", ".join(items) if width is None else terminal.fit_names(items, width)
            for items in self.cells
        ]

    def measure(self, width: int | None = None) -> int:
        """Return the width that this column needs, with lists shortened to `width`."""
        return max(map(terminal.text_width, [self.heading, *self.texts(width)]))


def describe(heading: str, value: object, *, exact: bool = False) -> list[str]:
    """Format a field as a list of texts: one per item, or none if the field is unset."""
    match value:
        case None | "" | "-":
            return []
        case Mapping():
            return [f"{key}={item if item == '' else cell(item)}" for key, item in value.items()]
        case list() | tuple():
            return [cell(item) for item in value]
        case _:
            return [_describe_one(heading, value, exact=exact)]


def _describe_one(heading: str, value: object, *, exact: bool) -> str:
    match value:
        case str() if TIME.fullmatch(value) and exact:
            return readable.exact_time(value)
        case str() if TIME.fullmatch(value):
            return readable.relative_time(value, Clock().now_s())
        case str():
            return _PERSON.sub(lambda found: readable.who(found[0]), value)
        case int() | float() if heading.endswith(" S"):
            return readable.duration(value)
        case int() if heading in {"SIZE", "BYTES"}:
            return readable.size(value)
        case _:
            return cell(value)


def paint(heading: str, text: str) -> terminal.Span:
    """Return a field's text in its colour, if it is a state."""
    if heading == "TASKS" and "failing" in text:
        return terminal.Span(text, terminal.Tone.BAD)
    return terminal.Span(
        text, terminal.tone_of(text) if heading in _STATES else terminal.Tone.PLAIN
    )


def print_fitted(
    headings: Sequence[str],
    rows: Sequence[Sequence[object]],
    *,
    exact: bool = False,
    indent: str = "",
) -> None:
    """Print rows of values, as the API gives them, within the width of the screen.

    `exact`: for reports that are compared with other logs. Times are not relative, lists stay
    whole, and only minor columns may be left out.
    """
    columns: list[_Column] = []
    for number, heading in enumerate(headings):
        cells = [describe(heading, row[number], exact=exact) for row in rows]
        if any(cells):
            has_file_names = heading == "TARGET" and all(other.cells != cells for other in columns)
            is_minor = heading in _MINOR and not has_file_names
            column = _Column(heading.removesuffix(" S"), cells, 0, is_minor)
            column.width = column.measure(None if exact else 0)
            columns.append(column)
    if not columns:
        terminal.write_line(indent, NOTHING)
        return
    room = terminal.screen_width() - len(indent)
    _place_columns(columns, room, exact=exact)
    _widen_lists(_filter_by_place(_Place.TABLE, columns), room)
    _print_rows(columns, indent)
    if shared := _filter_by_place(_Place.BELOW_TABLE, columns):
        terminal.write_line(indent, terminal.Span("In every row:", terminal.Tone.FAINT))
        _print_notes([(other.heading, other.texts()[0]) for other in shared], indent + _GAP)
    has_times = exact and any(TIME.fullmatch(str(value)) for row in rows for value in row)
    if remarks := [*(["Times are in UTC."] if has_times else []), *_list_omissions(columns)]:
        terminal.write_wrapped(terminal.Span(" ".join(remarks), terminal.Tone.FAINT), first=indent)


def _filter_by_place(place: _Place, columns: Sequence[_Column]) -> list[_Column]:
    return [column for column in columns if column.place is place]


def _measure_spare_width(columns: Sequence[_Column], room: int) -> int:
    return (
        room
        + len(_GAP)
        - sum(column.width + len(_GAP) for column in _filter_by_place(_Place.TABLE, columns))
    )


def _place_columns(columns: Sequence[_Column], room: int, *, exact: bool) -> None:
    movable = [column for column in reversed(columns[1:]) if column.heading not in _NAMING]
    moved = []
    for column in sorted(movable, key=_rank):
        if _measure_spare_width(columns, room) < 0:
            column.place = _choose_place(column, exact=exact)
            moved.append(column)
    # A wide column that left last may have made room for a narrow one that left before it.
    for column in reversed(moved):
        if _measure_spare_width(columns, room) >= column.width + len(_GAP):
            column.place = _Place.TABLE


def _rank(column: _Column) -> tuple[object, ...]:
    """Return the sort key that decides which column is moved out of the table first."""
    heading = column.heading
    minor = _MINOR.index(heading) if column.is_minor else len(_MINOR)
    is_cheap = _is_rare(column) or _is_shared(column)
    is_last = heading in _LAST and not is_cheap
    return heading not in _SENTENCES, minor, is_last, heading in _STATES, not is_cheap


def _choose_place(column: _Column, *, exact: bool) -> _Place:
    if _is_shared(column):
        return _Place.BELOW_TABLE
    if column.is_minor:
        return _Place.NOWHERE
    is_needed = exact or column.heading in _NEEDED
    is_short = _is_rare(column) or sum(map(bool, column.cells)) <= _FEW
    return _Place.BELOW_ROW if is_needed or is_short else _Place.NOWHERE


def _is_rare(column: _Column) -> bool:
    return sum(map(bool, column.cells)) * _FEW <= len(column.cells)


def _is_shared(column: _Column) -> bool:
    return len(column.cells) >= _FEW and all(items == column.cells[0] for items in column.cells)


def _widen_lists(columns: Sequence[_Column], room: int) -> None:
    """Give the spare room to the shortened lists, first to those that need little."""
    for column in sorted(columns, key=lambda candidate: candidate.measure() - candidate.width):
        column.width = column.measure(column.width + max(_measure_spare_width(columns, room), 0))


def _print_rows(columns: Sequence[_Column], indent: str) -> None:
    shown, noted = (
        _filter_by_place(_Place.TABLE, columns),
        _filter_by_place(_Place.BELOW_ROW, columns),
    )

    def print_row(spans: Sequence[terminal.Span]) -> None:
        parts: list[str | terminal.Span] = [indent]
        for column, span in zip(shown, spans, strict=True):
            parts += [span, " " * (column.width - terminal.text_width(span.text)) + _GAP]
        terminal.write_line(*parts)

    def notes_of(row: int) -> list[tuple[str, str]]:
        return [
            (column.heading, ", ".join(column.cells[row])) for column in noted if column.cells[row]
        ]

    print_row([terminal.Span(column.heading, terminal.Tone.STRONG) for column in shown])
    cells = [
        [paint(column.heading, text or "-") for text in column.texts(column.width)]
        for column in shown
    ]
    for notes, group in groupby(range(len(columns[0].cells)), notes_of):
        rows = list(group)
        for row in rows:
            print_row([spans[row] for spans in cells])
        if notes and len(rows) > 1:
            _print_common_notes(notes, len(rows), indent + _GAP)
        else:
            _print_notes(notes, indent + _GAP)


def _print_common_notes(notes: Sequence[tuple[str, str]], rows: int, indent: str) -> None:
    """Print the fields that several rows have in common, as a sentence."""
    parts: list[terminal.Span] = []
    for heading, text in notes:
        opening = "and" if parts else f"in the {rows} rows above,"
        parts += [
            terminal.Span(f"{opening} {heading} is", terminal.Tone.FAINT),
            paint(heading, text),
        ]
    terminal.write_wrapped(*parts, first=indent, indent=indent + _GAP)


def _print_notes(notes: Sequence[tuple[str, str]], indent: str) -> None:
    """Print fields with their headings, as many on a line as fit."""
    line: list[terminal.Span] = []
    for heading, text in notes:
        label = terminal.Span(f"{heading.lower()}:", terminal.Tone.FAINT)
        note = [label, terminal.Span(" "), paint(heading, text), terminal.Span(_GAP)]
        if line and not _fits(indent, [*line, *note]):
            terminal.write_line(indent, *line)
            line = []
        if _fits(indent, note):
            line += note
        else:
            terminal.write_wrapped(label, paint(heading, text), first=indent, indent=indent + _GAP)
    if line:
        terminal.write_line(indent, *line)


def _fits(indent: str, spans: Sequence[terminal.Span]) -> bool:
    return (
        terminal.text_width(indent + "".join(span.text for span in spans).rstrip())
        <= terminal.screen_width()
    )


def _list_omissions(columns: Sequence[_Column]) -> list[str]:
    if absent := [column.heading for column in _filter_by_place(_Place.NOWHERE, columns)]:
        return [f"No room for {', '.join(absent)}; {SEE_ALL}."]
    is_shortened = any(
        column.width < column.measure() for column in _filter_by_place(_Place.TABLE, columns)
    )
    return [f"Lists are shortened; {SEE_ALL}."] if is_shortened else []
