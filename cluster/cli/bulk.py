"""What commands on lists of objects share: filters, several names at once, labels and removal.

Labels with a value are filtered by the manager where its route takes them. The rest is filtered
here, so that managers of 0.1.0 need to know nothing of it.
"""

import argparse
from argparse import Namespace
from collections.abc import Callable, Mapping, Sequence
from typing import Final, TypedDict

from strongroom.cluster.cli.arguments import Parser, label_change, warn_of_absent
from strongroom.cluster.client.connection import Connection, connect, path_of
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    complain,
    print_json,
    print_object,
    print_result,
    say,
    warn,
)
from strongroom.cluster.protocol.answers import Answer
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.errors import (
    ClusterError,
    TooManyRequests,
    Unauthenticated,
    Unavailable,
)

Filter = tuple[str, str]
"""`name` and a part of it, or `label` and `KEY=VALUE` or `KEY`."""

_FORMS: Final = "a filter has the form name=PART, label=KEY=VALUE or label=KEY"


def add_filter(parser: Parser, noun: str) -> None:
    """Add the flag to a verb that lists objects, which `noun` names in the plural."""
    parser.add_argument(
        "-f",
        "--filter",
        type=_filter,
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help=f"list only {noun} that match name=PART (part of the name) or label=KEY=VALUE; "
        "repeatable: any one name and all labels must match",
    )


def labels_query(filters: Sequence[Filter]) -> list[tuple[str, str]]:
    """Return the part of the filters that the routes of secrets and configs apply."""
    return [(kind, value) for kind, value in filters if kind == "label" and "=" in value]


def matching(
    filters: Sequence[Filter], rows: Sequence[Answer], labelled: str = ""
) -> Sequence[Answer]:
    """Return the rows that match; `labelled`: the field with their labels, if not the row."""
    if not filters:
        return rows
    names = [value for kind, value in filters if kind == "name"]
    wanted = [value.partition("=") for kind, value in filters if kind == "label"]

    def fits(row: Answer) -> bool:
        holder = row.get(labelled) if labelled else row
        labels = holder.get("labels") if isinstance(holder, Mapping) else None
        have = labels if isinstance(labels, Mapping) else {}
        return (not names or any(part in str(row.get("name")) for part in names)) and all(
            key in have and (not equals or have[key] == value) for key, equals, value in wanted
        )

    return [row for row in rows if fits(row)]


def _filter(text: str) -> Filter:
    kind, _, value = text.partition("=")
    if kind not in {"name", "label"} or not value.partition("=")[0]:
        raise argparse.ArgumentTypeError(_FORMS)
    return kind, value


_ENDS_ALL = (Unavailable, Unauthenticated, TooManyRequests)
"""Errors that every further name would meet too."""


def for_each(names: Sequence[str], act: Callable[[str], object]) -> int:
    """Call `act` with each name; report what fails and continue. Return the first failure's code.

    Raises the error of a single name.
    """
    if len(names) == 1:
        act(names[0])
        return ExitCode.DONE
    from strongroom.cluster.client.failures import explanation

    codes = []
    for name in names:
        try:
            act(name)
        except _ENDS_ALL:
            raise
        except ClusterError as error:
            message, code = explanation(error)
            codes.append(
                complain(message if f"'{name}'" in message else f"{name}: {message}", code)
            )
    return codes[0] if codes else ExitCode.DONE


class _Named(TypedDict):
    name: str


def inspect_each(
    args: Namespace, names: Sequence[str], request_for: Callable[[str], ApiRequest[_Named]]
) -> int:
    """Print the object of each name. Several objects are one list in JSON."""
    connection = connect(args)
    found: list[_Named] = []
    code = for_each(names, lambda name: found.append(connection.send(request_for(name))))
    if args.format == "json" and len(names) > 1:
        print_json(found)
        return code
    for number, content in enumerate(found):
        if number and not args.quiet:
            say("")
        print_object(args, content, name=content.get("name"))
    return code


def inspect(
    args: Namespace, connection: Connection, names: Sequence[str], path: Callable[[str], str]
) -> int:
    """Print the objects at `path` of each name. Several objects are one list in JSON."""
    found: list[Answer] = []
    code = for_each(names, lambda name: found.append(connection.get(path(name))))
    if args.format == "json" and len(names) > 1:
        print_json(found)
        return code
    for number, content in enumerate(found):
        if number and not args.quiet:
            say("")
        print_object(args, content)
    return code


def change_labels(args: Namespace, noun: str) -> int:
    """Change the labels of a secret or config."""
    path = path_of(f"{noun}s", args.name, "labels")
    answer = connect(args).write("PATCH", path, label_change(args))
    warn_of_absent(f"{noun} {args.name}", answer.get("absent_labels"))
    print_result(args, answer, f"{noun} {args.name} labelled", "name")
    return ExitCode.DONE


def remove_each(args: Namespace, noun: str) -> int:
    """Remove secrets or configs, one request each. Several answers are one JSON list."""
    connection = connect(args)
    removed: list[Answer] = []

    def remove(name: str) -> None:
        answer = connection.write("DELETE", path_of(f"{noun}s", name))
        if args.format == "json" and len(args.names) > 1:
            removed.append(answer)
        else:
            print_result(args, answer, f"{noun} {name} removed", "name")
        if versions := answer.get("not_revoked"):
            warn(
                f"version {cell(versions)} of secret {name} was not revoked by its hook: the "
                "third party may accept it until you revoke it there"
            )

    try:
        return for_each(args.names, remove)
    finally:
        if removed:  # also after a failure: these objects are gone
            print_json(removed)
