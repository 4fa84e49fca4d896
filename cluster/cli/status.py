"""`strongroom status`: shows managers, leader, engine, nodes, and what is unhealthy or weak."""

from argparse import Namespace
from collections.abc import Sequence

from strongroom.cluster.cli.arguments import Parser, add_connection
from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.client.output import ExitCode, cell, print_json, print_table, say
from strongroom.cluster.client.summaries import manager_addresses
from strongroom.cluster.protocol import answers

_HEADINGS = ("NAME", "STATE", "LEADER", "API ADDRESS", "JOIN ADDRESS")
_KEY = ("by", "stolen_disk", "stolen_machine", "root")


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
    add_connection(parser)
    parser.set_defaults(run=_status)


def _status(args: Namespace) -> int:
    if args.admin_socket is not None:
        from strongroom.cluster.client import admin_socket

        status = admin_socket.call(args.admin_socket, "GET", "/admin/status")
    else:
        status = _ask_cluster(args)
    if args.format == "json":
        print_json(status)
    elif args.quiet:
        say(cell(status.get("state") or status.get("lock")))
    elif args.admin_socket is not None:
        _print_local(status)
    else:
        _print(status)
    return ExitCode.DONE


def _ask_cluster(args: Namespace) -> answers.Answer:
    from strongroom.cluster.client.connection import connect

    connection = connect(args)
    status = connection.get("/v1/status")
    connection.remember_managers(manager_addresses(status))
    return status


def _print_local(status: answers.Answer) -> None:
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
    elif state == "empty":
        say("run `strongroom init` to create a cluster, or `strongroom join` to add it to one")
    if isinstance(status.get("cluster"), dict):
        _print(answers.nested(status, "cluster"))
    elif isinstance(status.get("unlocking"), dict) and state != "empty":
        _print_unlocking([status])


def _print(status: answers.Answer) -> None:
    engine = status.get("engine")
    kind = f"{engine.get('kind')} {engine.get('version')}" if isinstance(engine, dict) else "-"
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
    print_table(
        _HEADINGS,
        [
            [
                cell(manager.get(key))
                for key in ("name", "state", "leader", "api_address", "join_address")
            ]
            for manager in answers.rows(status, "managers")
        ],
    )
    _print_unlocking(answers.rows(status, "managers"))
    findings = answers.rows(status, "findings")
    say("")
    for finding in findings:
        say(f"{cell(finding.get('level'))}: {cell(finding.get('why'))}")
    if not findings:
        say("nothing is unhealthy or weak")


def _print_unlocking(managers: Sequence[answers.Answer]) -> None:
    """Print what gives each manager its key, and what its data are to thieves and to root."""
    rows = [
        [cell(one.get("name")), *(cell(answers.nested(one, "unlocking").get(key)) for key in _KEY)]
        for one in managers
        if isinstance(one.get("unlocking"), dict)  # a manager of 0.1.0 does not say it
    ]
    if rows:
        say("")
        print_table(("NAME", "UNLOCKED BY", "STOLEN DISK", "STOLEN MACHINE", "ROOT"), rows)


def _counts(nodes: object) -> str:
    if not isinstance(nodes, dict):
        return cell(nodes)
    return ", ".join(f"{number} {state}" for state, number in nodes.items())
