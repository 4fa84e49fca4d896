"""`strongroom manager`: runs this machine's manager; lists and removes managers of the cluster."""

import time
from argparse import Namespace
from pathlib import Path
from typing import Final

from strongroom.cluster.cli.shared.arguments import Parser, Verbs, duration, set_api_handler
from strongroom.cluster.client import layouts, output
from strongroom.cluster.client.connection import RESPONSE_TIMEOUT_S, Connection, connect
from strongroom.cluster.protocol.api import managers as api
from strongroom.cluster.protocol.errors import Unavailable

POLL_S: Final = 0.3
"""The interval at which the list of managers is polled during a removal."""
_TWO: Final = 2


def remove(args: Namespace) -> int:
    """Remove a manager and wait until it has left the etcd cluster; return the exit code."""
    connection = connect(args)
    # Nobody can be asked after the socket's own manager has stopped, so that one does the waiting.
    wait_s = args.timeout if not args.detach and _is_local_manager(args) else 0.0
    request = api.remove_manager(args.name, wait=wait_s)
    response = connection.send(request, timeout_s=RESPONSE_TIMEOUT_S + wait_s)
    name = response["name"]
    is_gone = not args.detach and (
        response.get("state") == "removed"
        or _wait_until_removed(connection, response["id"], args.timeout - wait_s)
    )
    output.warn(
        f"the disk of {name} still has the store, which its unlock keys decrypt; erase it "
        f"{'now' if is_gone else 'once the manager is removed'}, "
        "see docs/how-to/managers.md#replace-a-manager"
    )
    if args.detach:
        output.print_result(
            args, response, f"manager {name} is being removed", name=response.get("name")
        )
        return output.ExitCode.DONE
    if is_gone is None:
        return output.complain(
            f"manager {name} is not removed yet, or its removal cannot be confirmed: no manager "
            "answers; as root on another manager, run `strongroom manager ls --admin-socket`",
            output.ExitCode.STILL_WAITING,
        )
    if not is_gone:
        return output.complain(
            f"manager {name} is not removed yet: the engine waits for the other managers to "
            "connect; the removal continues, see `strongroom manager ls`",
            output.ExitCode.STILL_WAITING,
        )
    output.print_result(
        args, {**response, "state": "removed"}, f"manager {name} removed", name=name
    )
    if response["managers_left"] <= _TWO:
        output.warn("the remaining managers tolerate no failure; see `strongroom status`")
    return output.ExitCode.DONE


def _is_local_manager(args: Namespace) -> bool:
    """Return whether the manager to remove is the one whose admin socket gets the request."""
    if args.admin_socket is None:
        return False
    from strongroom.cluster.client import admin_socket
    from strongroom.cluster.protocol.api.admin import read_local_status

    status = admin_socket.send(args.admin_socket, read_local_status())
    managers = status["cluster"]["managers"] if "cluster" in status else []
    own_ids = [manager["id"] for manager in managers if manager["name"] == status["name"]]
    return args.name in {status["name"], *own_ids}


def _wait_until_removed(connection: Connection, manager_id: str, timeout_s: float) -> bool | None:
    """Return whether the manager left the list of managers in time; None if nobody answers."""
    until = connection.wait_limit.begin(timeout_s, is_final=True)
    while True:
        try:
            managers = connection.send(api.list_managers())["managers"]
        except Unavailable:
            connection.report_outage()
            managers = None  # perhaps the leader was removed; the removal itself is durable
        if managers is not None and all(manager.get("id") != manager_id for manager in managers):
            output.clear_progress()
            connection.remember_managers([manager["api_address"] for manager in managers])
            return True
        if connection.clock.monotonic_s() >= until:
            output.clear_progress()
            return None if managers is None else False
        output.show_progress("waiting until its engine member is removed")
        time.sleep(POLL_S)


REMOVAL_TIMEOUT_S: Final = 60.0

_COLUMNS: layouts.Columns[api.Manager] = (
    ("NAME", lambda manager: manager.get("name")),
    ("STATE", lambda manager: manager.get("state")),
    ("LEADER", lambda manager: manager.get("leader")),
    ("API ADDRESS", lambda manager: manager.get("api_address")),
    ("JOIN ADDRESS", lambda manager: manager.get("join_address")),
    ("JOINED", lambda manager: manager.get("joined_at")),
)

_SETTINGS = (
    ("name", "NAME", "this manager's name; required, here or in the --config file"),
    (
        "advertise",
        "HOST",
        (
            "the host name or address at which other machines reach this manager; required, "
            "here or in the --config file"
        ),
    ),
    ("data-dir", "DIR", "directory for the seal file and the store (default: /var/lib/strongroom)"),
    ("run-dir", "DIR", "directory for sockets (default: /run/strongroom)"),
    ("api-listen", "HOST:PORT", "address for operators and agents (default: 0.0.0.0:7443)"),
    ("join-listen", "HOST:PORT", "address for join requests (default: 0.0.0.0:7444)"),
    (
        "peer-listen",
        "HOST:PORT",
        "address for etcd traffic between managers (default: 0.0.0.0:7445)",
    ),
    (
        "peers",
        "HOST,HOST",
        "the other managers' new hosts; needed for one start after most managers changed address",
    ),
    ("metrics-listen", "HOST:PORT", "loopback address for metrics and health (default: none)"),
    ("etcd", "PATH", "the etcd program (default: the one on PATH)"),
    ("allow-untested-etcd", "VERSION", "allow this untested minor version of etcd, such as 3.8"),
    (
        "unlock-key-file",
        "FILE",
        "unlock automatically with the key in this file; less secure, and `status` warns of it",
    ),
    ("unlock-command", "COMMAND", "unlock automatically with the key that this command prints"),
    ("hook-directory", "DIR", "directory of rotation hooks (default: none)"),
    ("hook-timeout-s", "SECONDS", "timeout for one call of a hook (default: 30)"),
    ("audit-keep-days", "DAYS", "how long audit export files are retained (default: forever)"),
    ("backup-every", "TIME", "time between scheduled backups, such as 24h (default: none)"),
    ("backup-directory", "DIR", "an existing directory for scheduled backups; see --backup-every"),
    ("backup-keep", "COUNT", "number of scheduled backups to retain (default: 7)"),
    (
        "backup-command",
        "COMMAND",
        "command that receives each scheduled backup on standard input, to store it elsewhere",
    ),
    ("backup-reminder", "on|off", "let `status` report values that no backup has (default: on)"),
    ("log-format", "FORMAT", "log format: json or text (default: json)"),
)


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom manager`."""
    verbs = Verbs(parser)
    run = verbs.add_parser(
        "run",
        help="run the manager in the foreground",
        description="The manager starts locked. Then run `strongroom init`, `strongroom join` or "
        "`strongroom unlock` as root.",
    )
    run.add_argument(
        "--config", metavar="FILE", help="TOML configuration file; flags override its settings"
    )
    for name, metavar, help_text in _SETTINGS:
        run.add_argument(f"--{name}", metavar=metavar, help=help_text)
    run.set_defaults(run=_run)

    ls = verbs.add_parser("ls", help="list managers")
    set_api_handler(ls, _list, admin_socket=True)

    rm = verbs.add_parser(
        "rm",
        help="remove a manager, running or lost",
        description="Revokes the manager's certificate immediately and removes it from etcd. Its "
        "name can then be used again. Refused if the remaining managers would have no "
        "majority. The machine's disk still has the encrypted store afterwards.",
        epilog="To replace a lost manager, remove it, then add a new one with `strongroom join`.",
    )
    rm.add_argument("name", metavar="NAME", help="the manager's name or id, from `manager ls`")
    rm.add_argument(
        "--timeout",
        type=duration,
        default=REMOVAL_TIMEOUT_S,
        metavar="TIME",
        help="how long to wait for the removal; after the timeout the command exits with 4 and "
        "the removal continues (default: 60s)",
    )
    rm.add_switch("--detach", help="do not wait for the removal")
    set_api_handler(rm, remove, admin_socket=True)

    for name in filter(verbs.is_typed, ("promote", "demote")):
        verb = verbs.add_parser(name, help="not supported: managers and nodes cannot change roles")
        verb.add_argument("name", metavar="NAME", help="the manager's or node's name")
        verb.set_defaults(run=_refuse_role)


def _run(args: Namespace) -> int:
    # The manager's modules load slowly, and only this verb needs them.
    from strongroom.cluster import config
    from strongroom.cluster.manager import process

    names = [name.replace("-", "_") for name, _metavar, _help in _SETTINGS]
    overrides = {name: getattr(args, name) for name in names}
    return process.run(config.load(Path(args.config) if args.config else None, overrides))


def _list(args: Namespace) -> None:
    managers = connect(args).send(api.list_managers())["managers"]
    layouts.print_rows(args, managers, _COLUMNS)


def _refuse_role(args: Namespace) -> int:
    from strongroom.cluster.protocol.errors import InvalidRequest

    raise InvalidRequest(
        "a manager has the root key and a node must not have it, so their roles cannot change; "
        + (
            "to add a manager, start with `strongroom token create --role manager`"
            if args.verb == "promote"
            else f"run `strongroom manager rm {args.name}`, then join the machine as a node with a "
            "token from `strongroom token create --role worker`"
        )
    )
