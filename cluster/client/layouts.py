"""Chooses the layout of a result: for a program, or for a person at a terminal.

The plain layouts are those that programs read in a pipe, and stay as released. A person at a
terminal gets those of the modules `terminal*`, which a command in a pipe does not load.
"""

import sys
from argparse import Namespace
from collections.abc import Callable, Container, Mapping, Sequence
from typing import TypeAlias, TypeVar

from strongroom.cluster.client.output import cell, is_for_people, print_json, print_table, say
from strongroom.cluster.protocol.printable import printable

Row = TypeVar("Row", bound=Mapping[str, object])
Columns: TypeAlias = Sequence[tuple[str, Callable[[Row], object]]]
"""For each column its heading, and the function that reads its field from a row."""


def tell(args: Namespace, sentence: str) -> None:
    """Print a sentence of the result; for a person, wrapped to the screen."""
    if is_for_people(args):
        from strongroom.cluster.client.terminal import write_wrapped

        write_wrapped(sentence, indent="  ")
    else:
        say(sentence)


def print_rows(
    args: Namespace,
    rows: Sequence[Row],
    columns: Columns[Row],
    key: Callable[[Row], object] | None = None,
    *,
    for_people: Columns[Row] = (),
    exact: bool = False,
) -> None:
    """Print a list in the requested format; `-q` prints `key` of each row, or its first column.

    On a terminal, `for_people` replaces the columns with the same headings and adds the others.
    `exact`: see `print_fitted`.
    """
    if args.quiet:
        key = key or columns[0][1]
        for row in rows:
            say(cell(key(row)))
    elif args.format == "json":
        print_json(rows)
    elif is_for_people(args):
        from strongroom.cluster.client.terminal_table import print_fitted

        readers = dict([*columns, *for_people])
        values = [[read(row) for read in readers.values()] for row in rows]
        print_fitted(list(readers), values, exact=exact)
    else:
        print_table(
            [heading for heading, _ in columns],
            [[cell(read(row)) for _, read in columns] for row in rows],
        )


def print_object(
    args: Namespace, content: Mapping[str, object], *, name: object, newer: Container[str] = ()
) -> None:
    """Print one object: as JSON, `name` with `-q`, or each field on a line and lists as tables.

    `newer`: fields and columns that the released layout lacks. A pipe does not get them.
    """
    if args.quiet:
        say(cell(name))
    elif args.format == "json":
        print_json(content)
    elif is_for_people(args):
        from strongroom.cluster.client.terminal_fields import print_fields

        print_fields(content)
    else:
        _print_fields({key: content[key] for key in content if key not in newer}, newer=newer)


def _print_fields(
    content: Mapping[str, object], indent: str = "", newer: Container[str] = ()
) -> None:
    for key, value in content.items():
        heading = f"{indent}{printable(key.replace('_', ' '))}:"
        if isinstance(value, list) and value and all(isinstance(row, dict) for row in value):
            sys.stdout.write(f"{heading}\n")
            columns = list(dict.fromkeys(name for row in value for name in row))
            columns = [name for name in columns if name not in newer]
            print_table(
                [name.replace("_", " ").upper() for name in columns],
                [[cell(row.get(name)) for name in columns] for row in value],
                indent + "  ",
            )
        elif isinstance(value, dict) and len(value) > 1:
            sys.stdout.write(f"{heading}\n")
            _print_fields(value, indent + "  ")
        else:
            sys.stdout.write(f"{heading} {printable(cell(value))}\n")
