"""`strongroom status`: shows managers, leader, engine, nodes, and what is unhealthy or weak."""

from argparse import Namespace
from collections.abc import Sequence
from typing import TYPE_CHECKING

from strongroom.cluster.cli.arguments import Parser, set_api_handler
from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    is_for_people,
    print_json,
    print_table,
    say,
)
from strongroom.cluster.client.summaries import list_api_addresses
from strongroom.cluster.protocol.api import status as api
from strongroom.cluster.protocol.api.managers import Unlocking
from strongroom.cluster.protocol.fallback_addresses import MOVED_MAJORITY_ADVICE

if TYPE_CHECKING:
    from strongroom.cluster.protocol.api.admin import LocalStatus

_HEADINGS = ("NAME", "STATE", "LEADER", "API ADDRESS", "JOIN ADDRESS")


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom status`."""
    parser.add_argument(
        "--admin-socket",
        metavar="PATH",
        nargs="?",
        const=DEFAULT_ADMIN_SOCKET,
        help="query this machine's manager through its admin socket; needs root, and works while "
        f"the manager is locked (default PATH: {DEFAULT_ADMIN_SOCKET})",
    )
    set_api_handler(parser, _status)


def _status(args: Namespace) -> int:
    if args.admin_socket is not None:
        return _show_local_status(args)
    from strongroom.cluster.client.connection import connect

    connection = connect(args)
    status = connection.send(api.read_status())
    connection.remember_managers(list_api_addresses(status))
    if args.format == "json":
        print_json(status)
    elif args.quiet:
        say(cell(status.get("lock")))
    elif is_for_people(args):
        from strongroom.cluster.cli.status_terminal import print_status

        print_status(status, getattr(args, "context", None))
    else:
        _print(status)
        for advice in status.get("advice", ()):
            say(f"advice: {cell(advice)}")
    return ExitCode.DONE


def _show_local_status(args: Namespace) -> int:
    from strongroom.cluster.client import admin_socket
    from strongroom.cluster.protocol.api.admin import read_local_status

    status = admin_socket.send(args.admin_socket, read_local_status())
    if args.format == "json":
        print_json(status)
    elif args.quiet:
        say(cell(status.get("state")))
    elif is_for_people(args):
        from strongroom.cluster.cli.status_terminal import print_local_status

        print_local_status(status, args.admin_socket)
    else:
        _print_local(status)
    return ExitCode.DONE


def _print_local(status: "LocalStatus") -> None:
    """Print the state of one manager, then that of the cluster if the manager serves."""
    state, reason = cell(status.get("state")), status.get("reason")
    say(f"manager      {cell(status.get('name'))}")
    say(f"state        {state}{f' ({reason})' if reason else ''}")
    if status.get("step"):
        say(f"step         {status['step']}")
    if status.get("not_unlocked_because"):
        say(f"no key yet   {cell(status['not_unlocked_because'])}")
    if state == "locked":
        say("run `strongroom unlock` on this machine")
    elif state == "starting":
        say(f"if it waits for a quorum, unlock the other managers; {MOVED_MAJORITY_ADVICE}")
    elif state == "empty":
        say("run `strongroom init` to create a cluster, or `strongroom join` to add it to one")
    if (cluster := status.get("cluster")) is not None:
        _print(cluster)
    elif state != "empty":
        _print_unlocking([(status.get("name"), status.get("unlocking"))])


def _print(status: api.ClusterSummary) -> None:
    engine = status.get("engine")
    kind = f"{engine.get('kind')} {engine.get('version')}" if engine is not None else "-"
    nodes = status.get("nodes")
    say(f"cluster      {cell(status.get('cluster_id'))} ({cell(status.get('trust_domain'))})")
    if status.get("incarnation"):
        say(f"incarnation  {cell(status.get('incarnation'))}")
    if status.get("previous_incarnation"):
        say(f"before it    {cell(status['previous_incarnation'])}")
    say(f"engine       {kind}")
    say(f"leader       {cell(status.get('leader'))}")
    say(f"key epoch    {cell(status.get('key_epoch'))}")
    say(f"nodes        {_counts(nodes)}")
    say(f"secrets      {cell(status.get('secrets'))}")
    say(f"services     {cell(status.get('services'))}")
    say("")
    managers = status["managers"]
    rows = (
        (
            one.get("name"),
            one.get("state"),
            one.get("leader"),
            one.get("api_address"),
            one.get("join_address"),
        )
        for one in managers
    )
    print_table(_HEADINGS, [list(map(cell, row)) for row in rows])
    _print_unlocking([(one.get("name"), one.get("unlocking")) for one in managers])
    findings = status["findings"]
    say("")
    for finding in findings:
        say(f"{cell(finding.get('level'))}: {cell(finding.get('why'))}")
    if not findings:
        say("nothing is unhealthy or weak")


def _print_unlocking(managers: Sequence[tuple[str | None, Unlocking | None]]) -> None:
    """Print what gives each manager its key, and what its data are to thieves and to root."""
    rows = [
        [
            cell(name),
            cell(one.get("by")),
            cell(one.get("stolen_disk")),
            cell(one.get("stolen_machine")),
            cell(one.get("root")),
        ]
        for name, one in managers
        if one is not None  # a manager of 0.1.0 does not send it
    ]
    if rows:
        say("")
        print_table(("NAME", "UNLOCKED BY", "STOLEN DISK", "STOLEN MACHINE", "ROOT"), rows)


def _counts(nodes: object) -> str:
    if not isinstance(nodes, dict):
        return cell(nodes)
    return ", ".join(f"{number} {state}" for state, number in nodes.items())
