"""`strongroom dev`: a temporary cluster on this machine, with a shell or a command inside it."""

import argparse
import os
import sys
from argparse import Namespace
from collections.abc import Mapping
from typing import TYPE_CHECKING

from strongroom.cluster.cli.shared.arguments import Parser
from strongroom.cluster.client.output import ExitCode, complain
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.ids import check_service_name
from strongroom.cluster.protocol.parsing import flag
from strongroom.cluster.protocol.printable import fit_error

if TYPE_CHECKING:
    from strongroom.cluster.features.dev.cluster import DevCluster

_DESCRIPTION = """\
Starts an unlocked cluster of one manager and one node on loopback, with its web
page, and opens your shell. In that shell, strongroom and strongroom-agent use
this cluster and not your own contexts. Everything is in memory, and is deleted
when the shell or COMMAND ends. Without root, services are not isolated from
each other. See docs/how-to/dev.md.
"""
_EPILOG = """\
examples:
  strongroom dev
  strongroom dev -- ./test.sh     exits with the exit code of ./test.sh
"""


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom dev`."""
    parser.description, parser.epilog = _DESCRIPTION, _EPILOG
    parser.usage = (
        "%(prog)s [-h] [-q] [--keep-alive SERVICE] [--hook-directory DIR] [-- COMMAND ...]"
    )
    parser.add_switch("-q", "--quiet", help="print only warnings and errors")
    parser.add_argument(
        "--keep-alive",
        action="append",
        type=flag(check_service_name),
        metavar="SERVICE",
        help="keep HTTP connections to this service's socket open; repeatable; not for a program "
        "whose forked processes share a client",
    )
    parser.add_argument(
        "--hook-directory",
        type=str,
        metavar="DIR",
        help=f"directory of rotation hooks (default: ${dev_paths.VARIABLE}/hooks, which starts "
        "empty)",
    )
    parser.add_argument(
        "words",
        metavar="COMMAND",
        nargs=argparse.REMAINDER,
        type=str,
        help="after --: run this command instead of a shell",
    )
    parser.set_defaults(run=_run)


def _run(args: Namespace) -> int:
    from pathlib import Path

    from strongroom.cluster.features.dev.cluster import DevSettings
    from strongroom.cluster.features.dev.supervisor import run_in_dev_cluster

    command = args.words[1:] if args.words[:1] == ["--"] else args.words
    if args.context is not None:
        return complain("a dev cluster has its own context; leave out --context", ExitCode.USAGE)
    if args.words and not (command and command[0]):
        return complain("give a command after --, or leave -- out for a shell", ExitCode.USAGE)
    hooks = None
    if args.hook_directory is not None:
        if not os.path.isdir(args.hook_directory):  # noqa: PTH112  # Path("") is a directory
            return complain("--hook-directory takes a directory that exists", ExitCode.USAGE)
        hooks = Path(args.hook_directory).resolve()
    settings = DevSettings(args.keep_alive or (), hooks)
    return run_in_dev_cluster(command, lambda cluster: _announce(cluster, args), settings)


def _announce(cluster: DevCluster, args: Namespace) -> None:
    """Describe the running cluster on standard error.

    Standard output is reserved for the user's command.
    """
    import shlex

    from strongroom.cluster.client.lab_container import format_docker_exec
    from strongroom.cluster.host.memory import active_swaps

    lines = []
    if not args.quiet:
        until = "the command ends" if args.words else "you exit this shell"
        lines += [f"A temporary cluster is ready. It is deleted when {until}."]
    # A person who runs one command wants its output. A script may read the addresses.
    is_brief = args.quiet or (args.words and sys.stderr.isatty())
    if not is_brief:
        lines += [
            f"Web page: {cluster.page_address}",
            f"Files of services: ${dev_paths.VARIABLE}/{dev_paths.SECRETS}/SERVICE/",
        ]
        if warning := describe_other_port(cluster.page_address, os.environ):
            lines += fit_error(warning, sys.stderr).splitlines()
    is_swapped = cluster.is_swappable and bool(active_swaps())
    if warning := describe_missing_isolation(cluster.isolation, is_swapped=is_swapped):
        lines += fit_error(warning, sys.stderr).splitlines()
    if not is_brief and sys.stderr.isatty():
        if docker_exec := format_docker_exec():
            lines += ["A second terminal must first enter this container:", f"  {docker_exec}"]
        lines += [
            "To use this cluster in a second terminal, paste there:",
            f"  export {dev_paths.VARIABLE}={shlex.quote(str(cluster.directory))}",
            f'  export PATH="${dev_paths.VARIABLE}/{dev_paths.PROGRAMS}:$PATH"',
        ]
    sys.stderr.write("".join(f"{line}\n" for line in lines))
    sys.stderr.flush()


def describe_other_port(address: str, environment: Mapping[str, str]) -> str:
    """Return a warning if the web page did not get the port that STRONGROOM_UI_PORT asks for.

    `address` is the page's actual URL. Returns "" if the port is right, or if none was requested.
    """
    port = environment.get("STRONGROOM_UI_PORT", "").lstrip("0")
    if not port or f":{port}/" in address:
        return ""
    return (
        "The port in STRONGROOM_UI_PORT is not available, so a browser outside a container cannot "
        "reach this page. End the other lab, exercise or temporary cluster first."
    )


def describe_missing_isolation(isolation: str, *, is_swapped: bool) -> str:
    """Return a warning about the protections that this dev cluster lacks, or "".

    - `isolation` is the level of isolation between services, such as `dev_paths.NO_ISOLATION`.
    - `is_swapped` is true if keys and files could be swapped to disk.
    """
    if isolation == dev_paths.FULL_ISOLATION:
        return "Swap is active, and keys and files may be written to it." if is_swapped else ""
    line = (
        "No isolation, because this account cannot mount file systems: services share your uid and "
        "can read each other's files"
    )
    if isolation == dev_paths.NO_ISOLATION:
        line += "; `exec` has no /run/secrets"
    if is_swapped:
        line += "; keys and files may be swapped to disk"
    return f"{line}."
