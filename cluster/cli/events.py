"""`strongroom events`: shows changes of the cluster's objects, past ones and new ones.

Events are shown when the manager has sent all events of a revision. After a lost connection the
stream continues after the last complete revision, at any manager, so each event is shown exactly
once.
"""

import argparse
import json
import time
from argparse import Namespace
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.cli.arguments import Parser, add_connection
from strongroom.cluster.client.connection import Query, connect
from strongroom.cluster.client.output import ExitCode, cell, say, warn
from strongroom.cluster.protocol.answers import Answer, parse_line
from strongroom.cluster.protocol.errors import MalformedMessage, Unavailable

FIELDS: Final = ("type", "action", "name")
GIVE_UP_S: Final = 60.0
"""How long `--follow` looks for a manager after a lost connection."""
PAUSE_S: Final = 0.5


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom events`."""
    parser.add_argument(
        "-f", "--follow", action="store_true", help="keep running and print new events"
    )
    parser.add_argument(
        "--since",
        metavar="REVISION",
        help="only events after this revision (default: all retained events; with --follow, only "
        "new events)",
    )
    parser.add_argument(
        "--filter",
        type=_filter,
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="only events with this type, action or name; repeatable: filters with the same key "
        "are alternatives, and all keys must match",
    )
    parser.epilog = (
        "Types: secret, config, service, node, manager, operator.\nActions: create, update, "
        "remove.\n--format json prints one object per line; pass its revision field to --since to "
        "continue from there."
    )
    add_connection(parser)
    parser.set_defaults(run=_events)


def _filter(text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if key not in FIELDS or not equals or not value:
        raise argparse.ArgumentTypeError(
            "a filter has the form type=VALUE, action=VALUE or name=VALUE"
        )
    return key, value


def _events(args: Namespace) -> int:
    for event in _followed(args) if args.follow else _past(args):
        _show(args, event)
    return ExitCode.DONE


def _past(args: Namespace) -> Iterator[Answer]:
    """Yield the events up to now; raise MalformedMessage if the answer breaks off."""
    reached = None
    for batch, revision in _batches(connect(args).lines("/v1/events", _query(args, args.since))):
        reached = revision
        yield from batch
    if reached is None:
        raise MalformedMessage("the manager's answer is incomplete; run the command again")


def _followed(args: Namespace) -> Iterator[Answer]:
    """Yield events without end; continue at another manager if one fails."""
    reached: str | None = args.since
    turn = 0
    lost_at: float | None = None
    while True:
        connection = connect(args)
        try:
            lines = connection.lines("/v1/events", _query(args, reached), turn=turn)
            for batch, revision in _batches(lines):
                reached, lost_at = revision, None
                yield from batch
        except (Unavailable, MalformedMessage, TimeoutError) as error:
            failure: Exception = error
        else:
            failure = Unavailable("the manager ended the stream; run the command again")
        now_s = connection.clock.monotonic_s()
        if reached is None or (lost_at is not None and now_s - lost_at >= GIVE_UP_S):
            raise failure
        if lost_at is None:
            lost_at = now_s
            warn("the connection to the manager was lost; trying the others")
        turn += 1
        time.sleep(PAUSE_S)


def _batches(lines: Iterator[bytes]) -> Iterator[tuple[list[Answer], str]]:
    """Yield the events of one or more complete revisions, with the last of these revisions."""
    batch: list[Answer] = []
    for line in lines:
        content = parse_line(line, "events")
        if "type" in content:
            batch.append(content)
        else:
            revision = str(content.get("revision"))
            if content.get("history_starts"):
                warn(f"events up to revision {revision} can no longer be read; the audit has them")
            yield batch, revision
            batch = []


def _query(args: Namespace, since: str | None) -> Query:
    query: list[tuple[str, str]] = [*args.filter]
    if args.follow:
        query.append(("follow", "true"))
    if since is not None:
        query.append(("since", since))
    return query


def _show(args: Namespace, event: Answer) -> None:
    if args.format == "json":
        say(json.dumps(event))
    elif args.quiet:
        say(cell(event.get("name")))
    else:
        say(_line(event))


def _line(event: Answer) -> str:
    attributes = event.get("attributes")
    pairs = attributes.items() if isinstance(attributes, dict) else ()
    changes = [f"{key}={cell(value)}" for key, value in pairs]
    who = cell(event.get("by"))
    by = who.removeprefix("spiffe://").partition("/")[2] if who.startswith("spiffe://") else who
    words = [
        cell(event.get("at")),
        cell(event.get("type")),
        cell(event.get("action")),
        cell(event.get("name")),
        f"by {by}",
        f"({', '.join([cell(event.get('cause')), *changes])})",
    ]
    return " ".join(words)
