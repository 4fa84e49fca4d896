"""`strongroom backup lost`: lists, rotates or discards versions that a restored store lacks."""

import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import suppress
from itertools import batched
from operator import itemgetter
from typing import Final

from strongroom.cluster.cli.backups.restore_report import advise_on_old_passwords
from strongroom.cluster.cli.shared.arguments import Parser, add_waiting, not_empty, set_api_handler
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    complain,
    print_json,
    print_result,
    say,
    waiting_for,
    warn,
)
from strongroom.cluster.client.this_release import require_upgraded_managers
from strongroom.cluster.protocol.api import lost as api
from strongroom.cluster.protocol.api.rotations import Rotation
from strongroom.cluster.protocol.errors import (
    REVERTED_PAGE,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.name_lists import join_first

HELP: Final = "after a restore, list what nodes have that the backup lacks, and decide about it"
DESCRIPTION: Final = (
    "Nodes report their files when they call a manager, also before they are admitted. A node "
    "retains a listed file until you replace the secret or discard the file. To store the value "
    "again, pipe `strongroom-agent export` on the node into `strongroom secret rotate "
    "--raw --already-set` or `secret create --raw`. A second table shows what each node would "
    "newly get at its admission. See docs/how-to/backup.md#restore."
)
_MUST_ROTATE: Final = "must be rotated"
"""The outcome shown for a secret whose stored versions are older than those on the nodes."""
_ROTATING: Final = "rotating"
_ROTATED: Final = "rotated"
_UNDER_WAY: Final = frozenset({_ROTATING, "queued"})
_NAMED: Final = 10
_NAMES_PER_REQUEST: Final = 50
_POLL_S: Final = 0.5
_HEADINGS: Final = ("SECRET", "VERSIONS", "NODES", "SERVICES", "OUTCOME", "NEXT")
_NAMES: Final[Columns[api.LostSecret]] = (("SECRET", lambda row: row.get("secret")),)
_CREDENTIALS: Final[Columns[api.LostCredential]] = (
    ("ROLE", lambda row: row.get("credential")),
    ("SECRET", lambda row: row.get("secret")),
    ("HOOK", lambda row: row.get("hook")),
    ("NEXT", lambda row: row.get("detail")),
)
_NEW: Final[Columns[api.NewDelivery]] = (
    ("NODE", lambda row: row["node"]),
    ("SERVICE", lambda row: row["service"] + ("" if row["placed"] else " (if placed there)")),
    (
        "GETS AT ADMISSION",
        lambda row: [
            *row["secrets"],
            *(f"{name} (config)" for name in row["configs"]),
            *(["a certificate"] if row["certificate"] else []),
        ],
    ),
    ("NEW", lambda row: "yes" if row["reported"] else "not known"),
)


def add_arguments(parser: Parser) -> None:
    """Declare the flags of `backup lost`."""
    action = parser.add_mutually_exclusive_group()
    action.add_argument(
        "--rotate",
        action="store_true",
        help="rotate the listed secrets that have a rotation schedule, if an admitted node reports "
        "them, and wait for the result; the others stay listed",
    )
    action.add_argument(
        "--discard",
        action="append",
        default=[],
        metavar="NAME[:VERSION]",
        help="let the nodes drop the lost versions of this secret or config, and take what the "
        "store assigns; this may destroy the last copy (repeatable)",
    )
    action.add_argument(
        "--discard-all", action="store_true", help="like --discard, for everything that is listed"
    )
    action.add_argument(
        "--new",
        action="store_true",
        help="list only what each node would newly get when you admit it",
    )
    action.add_argument(
        "--credentials",
        action="store_true",
        help="list only the PostgreSQL roles that hooks created for lost versions",
    )
    action.add_argument(
        "--revoke",
        metavar="ROLE",
        help="revoke a role that --credentials lists; refused until every task has a newer version",
    )
    action.add_argument(
        "--resume",
        action="store_true",
        help="end the pause of schedules and hooks without waiting for the earlier nodes; "
        "never in a drill, as hooks would change the running cluster's passwords",
    )
    parser.add_argument(
        "--node",
        type=not_empty,
        metavar="NAME",
        help="with --discard or --discard-all: discard only on this node (default: all nodes)",
    )
    add_waiting(parser)
    set_api_handler(parser, _run, admin_socket=True)


def _run(args: Namespace) -> ExitCode:
    if args.node and not (args.discard or args.discard_all):
        raise InvalidRequest("--node goes with --discard or --discard-all")
    connection = connect(args)
    if args.discard or args.discard_all:
        _discard(args, connection)
    elif args.new:
        _list_new(args, connection)
    elif args.credentials:
        credentials = connection.send(api.list_lost_credentials())["credentials"]
        print_rows(args, credentials, _CREDENTIALS, exact=True)
    elif args.revoke is not None:
        _revoke(args, connection)
    elif args.resume:
        resumed = connection.send(api.resume_rotations())
        line = "schedules and hooks " + ("resume" if resumed["was_paused"] else "were not paused")
        print_result(args, resumed, line, name="")
    elif args.rotate:
        return _rotate(args, connection)
    else:
        _report(args, connection, connection.send(api.list_lost_versions()))
    return ExitCode.DONE


def _rotate(args: Namespace, connection: Connection) -> ExitCode:
    """Start the rotations, wait for their results, and print the list with them."""
    if not args.detach:
        require_upgraded_managers(connection)
    found = connection.send(api.rotate_lost_versions())
    started = [row for row in found["lost"] if row["outcome"] in _UNDER_WAY]
    # The pause does not hold up the rotations that this command has started.
    if any(row["outcome"] == _ROTATING for row in started):
        found["paused"] = False
    ended = {} if args.detach else _wait(args, connection, {row["secret"] for row in started})
    failed = []
    for row in (row for row in started if row["secret"] in ended):
        if (rotation := ended[row["secret"]])["step"] == "failed":
            row["outcome"], row["detail"] = _MUST_ROTATE, rotation.get("error", "")
            failed.append(row["secret"])
        else:
            # A queued row has advice on how to skip the queue.
            row["detail"] = row["detail"] if row["outcome"] == _ROTATING else ""
            row["outcome"] = _ROTATED
    _report(args, connection, found)
    failed = sorted([*failed, *found.get("not_started", ())])
    if causes := _describe_not_rotated(found, failed):
        return complain(f"{causes}, and run this command again")
    if not started:
        why = "no listed secret is one to rotate by its schedule; see the column NEXT"
        warn(f"nothing was rotated: {why if found['lost'] else 'no secret is listed'}")
    if not args.detach and (waiting := sorted({row["secret"] for row in started} - ended.keys())):
        why = (
            f"still rotating after {args.timeout:g} s: {join_first(waiting, _NAMED)}; the "
            f"rotations continue, see `strongroom secret rotation {waiting[0]}`"
        )
        return complain(why, ExitCode.STILL_WAITING)
    return ExitCode.DONE


def _describe_not_rotated(found: api.LostList, failed: Sequence[str]) -> str:
    """Return which secrets with a schedule were not rotated and what to do about it, or ""."""
    causes = []
    if failed:
        names = join_first(failed, _NAMED)
        causes.append(f"not rotated: {names}; remove the cause in the column NEXT")
    if left := found.get("awaiting_admission"):
        reporting = {
            node for row in found["lost"] if row["secret"] in left for node in row["nodes"]
        }
        nodes = " ".join(sorted(reporting.intersection(found["waiting"]))[:_NAMED])
        causes.append(
            f"not rotated: {join_first(left, _NAMED)}, because only nodes that await admission "
            f"report the lost versions; if you trust them, run `strongroom node admit {nodes}`"
        )
    return "; ".join(causes)


def _wait(args: Namespace, connection: Connection, names: set[str]) -> dict[str, Rotation]:
    """Wait until the rotations of `names` have a result, and return those that have, by name."""
    ended: dict[str, Rotation] = {}
    end_s = connection.begin_wait(args)
    while waiting := sorted(names - ended.keys()):
        try:
            for batch in batched(waiting, _NAMES_PER_REQUEST, strict=False):
                latest = connection.send(api.list_lost_versions(rotations_of=",".join(batch)))
                # While a rotation is queued, the latest one is its predecessor.
                ahead = {row["secret"] for row in latest["lost"] if row["outcome"] in _UNDER_WAY}
                ended |= {
                    name: rotation
                    for name, rotation in latest["rotations"].items()
                    if rotation["settled"] and name not in ahead
                }
        except Unavailable:
            connection.report_outage()  # the rotations are stored, so that is no failure
        if names <= ended.keys() or connection.clock.monotonic_s() >= end_s:
            break
        with waiting_for("the rotations"):
            time.sleep(_POLL_S)
    return ended


def _report(args: Namespace, connection: Connection, found: api.LostList) -> None:
    _print_lost(args, found["lost"])
    if (found.get("restored") or found.get("ahead")) and args.format != "json" and not args.quiet:
        if found.get("new"):
            say("")
            print_rows(args, found["new"], _NEW, exact=True)
        # Only admins may use hooks, and the route belongs to the built-in ones.
        with suppress(PermissionDenied, NotFound):
            if credentials := connection.send(api.list_lost_credentials())["credentials"]:
                say("")
                print_rows(args, credentials, _CREDENTIALS, exact=True)
    if silent := found.get("not_reported"):
        warn(
            f"these nodes have not reported to this manager: {', '.join(silent)}; they too retain "
            "their files when they return. If one should have, see "
            "docs/how-to/nodes.md#return-a-node"
        )
    elif not found["lost"]:
        unknown = "; versions that no node reports are not known" if found.get("restored") else ""
        warn(f"no node has reported a version that is missing from the store{unknown}")
    if ahead := found.get("ahead"):
        warn(
            f"these nodes claim that the store went back in time: {', '.join(ahead)}; admit them "
            f"before you store or rotate anything, or evict them: see {REVERTED_PAGE}"
        )
    _explain_new(found)
    if incomplete := found.get("incomplete"):
        nodes = ", ".join(incomplete)
        warn(f"these nodes may retain more, which is listed after you decide: {nodes}")
    if found.get("paused"):
        _explain_pause(found)
    advise_on_old_passwords(found["old_passwords"])


def _explain_pause(found: api.LostList) -> None:
    until = "the earlier nodes have reconnected"
    if waiting := found["waiting"]:
        until = (
            "one of the earlier nodes is admitted, and the others are admitted or removed "
            f"(still waiting: {', '.join(waiting)})"
        )
    warn(
        f"schedules and hooks are paused until {until}; if none of them returns and this is not a "
        "drill, pass --resume"
    )


def _list_new(args: Namespace, connection: Connection) -> None:
    found = connection.send(api.list_lost_versions())
    print_rows(args, found["new"], _NEW, exact=True)
    _explain_new(found)
    if not found["waiting"]:
        warn("no node waits for admission")


def _explain_new(found: api.LostList) -> None:
    receivers = {row["node"] for row in found["new"]}
    if unchanged := [name for name in found["waiting"] if name not in receivers]:
        warn(f"these nodes would get nothing new if admitted now: {', '.join(unchanged)}")
    if receivers:
        warn(
            f"before you admit {', '.join(sorted(receivers))}, check what they would get: repeat "
            "any --confine, --reserve, --signed-by or removal that this store lacks"
        )


def _print_lost(args: Namespace, rows: Sequence[api.LostSecret]) -> None:
    """Print the lost versions, with one row per secret and node, or one JSON object per secret."""
    if args.quiet or args.format == "json":
        print_rows(args, rows, _NAMES)
        return
    lines = []
    for row in rows:
        name = row["secret"] + (" (config)" if row.get("config") else "")
        nodes = cell(row["nodes"]) + ("" if row["held"] else " (no longer held)")
        places: list[tuple[object, object, object]] = [
            (
                held["version"],
                held["node"] + ("" if held["admitted"] else " (not admitted)"),
                held["services"],
            )
            for held in row["held"]
        ] or [(row["versions"], nodes, "")]
        lines += [
            [name, *map(cell, place), row["outcome"], cell(row["detail"])] for place in places
        ]
    by_heading = [dict(zip(_HEADINGS, line, strict=True)) for line in lines]
    print_rows(
        args, by_heading, [(heading, itemgetter(heading)) for heading in _HEADINGS], exact=True
    )


def _discard(args: Namespace, connection: Connection) -> None:
    chosen = api.Discard(secrets=args.discard, all=args.discard_all, node=args.node or "")
    result = connection.send(api.discard_lost_versions(body=chosen))
    if args.format == "json":
        print_json(result)
        return
    for row in result["discarded"]:
        line = f"discarded {row['secret']} {cell(row['versions'])} on {cell(row['nodes'])}"
        say(row["secret"] if args.quiet else line)
    held = (row for row in result["discarded"] if row["held"])
    if older := [row["secret"] for row in held if row["outcome"] == _MUST_ROTATE]:
        warn(
            f"tasks go back to the store's value of {', '.join(older)}; if a database or another "
            "third party no longer accepts it, logins fail until you run "
            f"`strongroom secret rotate {'NAME' if older[1:] else older[0]} --already-set` with "
            "a value that it accepts"
        )
    if not result["discarded"]:
        warn("nothing is listed, so nothing was discarded")


def _revoke(args: Namespace, connection: Connection) -> None:
    revoked = connection.send(
        api.revoke_lost_credential(body=api.Revocation(credential=args.revoke))
    )
    role = revoked["credential"]
    print_result(args, revoked, f"role {role} can no longer log in", name=role)
    if sessions := revoked.get("open_sessions"):
        warn(f"{sessions} sessions of this role are still open; end them with pg_terminate_backend")
