"""`strongroom setup`: its flags."""

import os
from argparse import Namespace
from typing import Final

from strongroom.cluster.cli.arguments import Parser
from strongroom.cluster.protocol.addresses import join_address
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.parsing import flag, path_flag

_EPILOG: Final = """\
Run it with sudo. It copies this installation to /opt/strongroom and installs systemd units.
Run it again to complete an interrupted setup, or from a newer installation to upgrade.
"""
_NOT_WITH_REMOVE: Final = (
    "unlock", "unlock_key_file", "docker", "engine", "name", "advertise", "manager", "token_file",
    "role",
)  # fmt: skip


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom setup`."""
    parser.epilog = _EPILOG
    parser.add_switch("--dry-run", help="show the plan and change nothing")
    parser.add_argument(
        "--unlock",
        choices=("person", "systemd"),
        help="who unlocks the manager after a reboot (default: ask)",
    )
    parser.add_argument(
        "--unlock-key-file",
        type=path_flag,
        metavar="FILE",
        help="where to save a new cluster's unlock key (default: /root/unlock.key), or to read an "
        "existing cluster's",
    )
    parser.add_switch("--docker", help="add the volume plugin for Docker")
    parser.add_argument(
        "--engine",
        choices=("sqlite", "etcd"),
        help="a new cluster's storage engine; etcd allows more managers (default: sqlite)",
    )
    parser.add_argument("--name", help="this machine's name (default: the host name)")
    parser.add_argument(
        "--advertise",
        metavar="HOST",
        help="where others reach this manager (default: its fixed address, or the host name)",
    )
    parser.add_repeatable(
        "--manager",
        type=flag(join_address),
        metavar="HOST:7444",
        help="join this manager's cluster; repeatable",
    )
    parser.add_argument("--token-file", metavar="FILE", help="file with the join token")
    parser.add_argument(
        "--role", choices=("worker", "manager"), help="the join token's role (default: worker)"
    )
    parser.add_switch("--remove", help="remove the units; data, keys and settings stay")
    parser.set_defaults(run=_run)


def _run(args: Namespace) -> None:
    from strongroom.cluster.features.setup import machine, progress

    _check_flags(args)
    machine.require_systemd_and_root()
    os.umask(0o022)  # sudo passes on the caller's
    with machine.only_one_setup():
        if args.remove:
            progress.remove(dry_run=args.dry_run)
        else:
            progress.set_up(args)


def _check_flags(args: Namespace) -> None:
    if args.remove and any(getattr(args, name) for name in _NOT_WITH_REMOVE):
        raise InvalidRequest("--remove removes all units, and takes no other flag than --dry-run")
    if any((args.manager, args.token_file, args.role)) and not (args.manager and args.token_file):
        raise InvalidRequest(
            "to join a cluster, give both --manager and --token-file; `strongroom token create` "
            "creates the token"
        )
    if args.manager and args.engine == "sqlite":
        raise InvalidRequest("--engine sqlite is for a new cluster; leave it out to join one")
    if args.unlock_key_file and args.unlock_key_file.name == "-":
        raise InvalidRequest("--unlock-key-file takes a file, not standard input or output")
