"""Prints an object's fields on a terminal, omitting unset fields and showing lists as tables."""

from collections.abc import Mapping, Sequence
from typing import Final

from strongroom.cluster.client.readable import TIME
from strongroom.cluster.client.terminal import Span, Tone, text_width, write_line, write_wrapped
from strongroom.cluster.client.terminal_table import NOTHING, describe, paint, print_fitted

_INDENT: Final = "  "
_SHOWN_WHEN_ZERO: Final = {"checked", "gid", "keep", "size", "uid", "verified"}
"""The fields that are printed even if they are False or 0. Other such fields are hidden."""
_PAIRS: Final = {"labels"}
"""The dict fields that are printed as KEY=VALUE pairs, because users choose their keys."""


def print_fields(content: Mapping[str, object], indent: str = "") -> None:
    """Print an object's non-empty fields: simple values first, then nested objects and tables."""
    id_last = sorted(content, key=lambda key: key == "id")
    shown = {key: content[key] for key in id_last if _is_set(key, content[key])}
    if not shown:
        write_line(indent, NOTHING)
    nested = {key: value for key, value in shown.items() if _is_nested(key, value)}
    plain = {key: value for key, value in shown.items() if key not in nested}
    widest = max((text_width(_label(key)) for key in plain), default=0)
    for key, value in plain.items():
        first = Span(f"{indent}{_label(key):<{widest}}  ", Tone.FAINT)
        write_wrapped(paint(_heading(key), _text(key, value)), first=first)
    for number, (key, value) in enumerate(nested.items()):
        if not indent and (plain or number):
            write_line()
        write_line(indent, Span(_label(key), Tone.STRONG))
        if isinstance(value, Mapping):
            print_fields(value, indent + _INDENT)
        elif isinstance(value, list):
            _print_table(value, indent + _INDENT)


def _is_set(key: str, value: object) -> bool:
    if isinstance(value, Mapping) and key not in _PAIRS:
        return any(_is_set(*field) for field in value.items())
    return bool(value) or (value == 0 and key in _SHOWN_WHEN_ZERO)


def _is_nested(key: str, value: object) -> bool:
    if isinstance(value, list):
        return all(isinstance(row, Mapping) for row in value)
    return isinstance(value, Mapping) and key not in _PAIRS


def _heading(key: str) -> str:
    return key.removesuffix("_at").replace("_", " ").upper()


def _label(key: str) -> str:
    return f"{_heading(key).removesuffix(' S').lower()}:"


def _text(key: str, value: object) -> str:
    text = ", ".join(describe(_heading(key), value))
    if isinstance(value, str) and TIME.fullmatch(value):
        return f"{text} ({describe('', value, exact=True)[0]} UTC)"
    return text


def _print_table(rows: Sequence[Mapping[str, object]], indent: str) -> None:
    keys = dict.fromkeys(key for row in rows for key in row)
    used = [key for key in keys if any(_is_set(key, row.get(key)) for row in rows)]
    values = [[row.get(key) for key in used] for row in rows]
    print_fitted([_heading(key) for key in used], values, indent=indent)
