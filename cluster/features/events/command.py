"""`strongroom events`: shows past and new changes of the cluster's objects.

The events of a revision are printed only once all of them have arrived. If the connection is lost,
the command reconnects to any manager, and resumes after the last complete revision. So each event
is shown exactly once.
"""

import argparse
import json
import shlex
import time
from argparse import Namespace
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from strongroom.cluster.cli.shared.arguments import Parser, not_empty, set_api_handler
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.manager_names import ManagerNames
from strongroom.cluster.client.output import cell, is_for_people, say, warn
from strongroom.cluster.protocol.api.events import EventLine, follow_events
from strongroom.cluster.protocol.errors import InvalidRequest, MalformedMessage, Unavailable
from strongroom.cluster.protocol.parsing import duration_s, moment
from strongroom.cluster.protocol.printable import quote_as_text

if TYPE_CHECKING:
    from strongroom.cluster.protocol.api.managers import Manager

FIELDS: Final = ("type", "action", "name")
GIVE_UP_S: Final = 60.0
"""How long `--follow` looks for a manager after a lost connection."""
PAUSE_S: Final = 0.5


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom events`."""
    parser.add_switch("-f", "--follow", help="keep running and print new events")
    parser.add_argument(
        "--since",
        type=not_empty,
        metavar="REVISION",
        help="only events after this revision (default: all retained events; with --follow, only "
        "new events)",
    )
    parser.add_repeatable(
        "--filter",
        type=_filter,
        metavar="KEY=VALUE",
        help="only events with this type, action or name; repeatable: filters with the same key "
        "are alternatives, and all keys must match",
    )
    parser.epilog = (
        "Types: secret, config, service, node, manager, operator.\nActions: create, update, "
        "remove.\n--format json prints one object per line; pass its revision field to --since to "
        "continue from there."
    )
    set_api_handler(parser, _events)


def _filter(text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if key not in FIELDS or not equals or not value:
        raise argparse.ArgumentTypeError(
            "a filter has the form type=VALUE, action=VALUE or name=VALUE"
        )
    return key, value


def _refuse_time(since: str) -> None:
    """Raise InvalidRequest if `--since` is a time instead of a revision.

    The mistake is likely, because `docker events --since` takes a time.
    """
    for read in (duration_s, moment):
        try:
            read(since)
        except InvalidRequest:
            continue
        period = "1h" if since.isdigit() else since  # a bare number was hardly meant as seconds
        raise InvalidRequest(
            "--since takes the revision of an event, such as 1.mfrggzdfmztwq2lknnwg23tpoa.42, as "
            "`strongroom events --format json` shows it; to search by time, use "
            f"`strongroom audit query --since {shlex.quote(period)}`"
        )


def _events(args: Namespace) -> None:
    _refuse_time(args.since or "")
    if is_for_people(args):
        say("Times are in UTC.")
    names = ManagerNames(lambda: _fetch_managers(args))
    for event in _follow_events(args) if args.follow else _fetch_past_events(args):
        _show(args, event, names)


def _fetch_managers(args: Namespace) -> list[Manager]:
    """Fetch the managers from the status, which every role may read."""
    from strongroom.cluster.protocol.api.status import read_status

    return connect(args).send(read_status())["managers"]


def _fetch_past_events(args: Namespace) -> Iterator[EventLine]:
    """Yield the events up to now; raise MalformedMessage if the response breaks off."""
    reached = None
    for batch, revision in _batches(_read_lines(connect(args), args, args.since)):
        reached = revision
        yield from batch
    if reached is None:
        raise MalformedMessage("the manager's answer is incomplete; run the command again")


def _follow_events(args: Namespace) -> Iterator[EventLine]:
    """Yield events indefinitely, reconnecting to another manager if the connection fails."""
    reached: str | None = args.since
    turn = 0
    lost_at: float | None = None
    while True:
        connection = connect(args)
        try:
            lines = _read_lines(connection, args, reached, turn)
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


def _batches(lines: Iterator[EventLine]) -> Iterator[tuple[list[EventLine], str]]:
    """Group the lines of an event stream into `(events, revision)` pairs.

    A pair is yielded whenever the manager reports that it has sent all events up to `revision`.
    """
    batch: list[EventLine] = []
    for content in lines:
        if content.get("type") is not None:
            batch.append(content)
        else:
            revision = str(content.get("revision"))
            if content.get("history_starts"):
                warn(f"events up to revision {revision} can no longer be read; the audit has them")
            yield batch, revision
            batch = []


def _read_lines(
    connection: Connection, args: Namespace, since: str | None, turn: int = 0
) -> Iterator[EventLine]:
    wanted = {field: [value for key, value in args.filter if key == field] for field in FIELDS}
    request = follow_events(
        type=wanted["type"],
        action=wanted["action"],
        name=wanted["name"],
        follow=args.follow,
        since=since,
    )
    for line in connection.lines(request.path, request.query, turn=turn):
        yield request.parse_line(line, "events")


def _show(args: Namespace, event: EventLine, names: ManagerNames) -> None:
    if args.format == "json":
        say(json.dumps(event))
    elif args.quiet:
        say(cell(event.get("name")))
    elif is_for_people(args):
        from strongroom.cluster.features.events.sentences import print_event

        print_event(event, names)
    else:
        say(_format_event(event))


def _format_event(event: EventLine) -> str:
    changes = [f"{key}={cell(value)}" for key, value in event.get("attributes", {}).items()]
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
    return quote_as_text(" ".join(words))
