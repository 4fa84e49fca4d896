"""`strongroom-agent trust`: uses a trust token to replace this node's key and certificate.

The services on the node keep their files.
"""

import argparse
import os
import select
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strongroom.agent.cli.join import (
    DEFAULT_DATA_DIRECTORY,
    advise_on_start,
    announcing_delay,
    read_token,
)
from strongroom.agent.output import NOT_FOUND_OR_NOT_PERMITTED, fail, note, print_result
from strongroom.cluster.protocol.addresses import join_address
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.parsing import flag, path_flag
from strongroom.cluster.protocol.printable import preload_error_layout

if TYPE_CHECKING:
    from strongroom.agent.membership.identity import DataDirectory

_POLL_S: Final = 0.1
_POLLS: Final = 150


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the flags of `trust`."""
    parser.epilog = (
        "The token comes from `strongroom node trust NAME`. The node keeps its name, labels and "
        "files, and from now on trusts only the cluster that created the token. A running agent "
        "needs no restart."
    )
    parser.add_argument(
        "--token-file",
        metavar="FILE",
        help="file with the trust token; - or omitted: standard input",
    )
    parser.add_argument(
        "--manager",
        action="append",
        default=[],
        type=flag(join_address),
        metavar="HOST:7444",
        help="a manager's join address; repeatable (default: the addresses that the node knows)",
    )
    parser.add_argument(
        "--name",
        type=flag(check_name),
        help="on a new machine, with --manager: take the place of this node, whose machine is lost",
    )
    parser.add_argument(
        "--data-dir",
        type=path_flag,
        default=DEFAULT_DATA_DIRECTORY,
        metavar="DIR",
        help="directory with the node's key and certificate (default: %(default)s)",
    )


def run(arguments: argparse.Namespace) -> int:
    """Exchange a trust token for a new certificate, print the node's id, return the exit code."""
    from strongroom.agent.host.hardening import harden_process
    from strongroom.agent.membership.identity import DataDirectory
    from strongroom.agent.membership.trust import TrustHandover
    from strongroom.cluster.protocol.errors import ClusterError, PermissionDenied, Unavailable

    data = DataDirectory(arguments.data_dir)
    try:
        token = read_token(arguments.token_file, "trust token")
        _act_as_owner(data.path)
        harden_process()  # not before: memory that root has locked cannot grow as another user
        with announcing_delay():
            identity = TrustHandover(data).request(token, arguments.manager, arguments.name or "")
        outcome = _install(data)
    except PermissionDenied as error:
        return fail(error.message, NOT_FOUND_OR_NOT_PERMITTED)
    except Unavailable as error:
        moved = "" if arguments.manager else "; if the manager has moved, add --manager HOST:7444"
        return fail(error.message + moved)
    except ClusterError as error:
        return fail(error.message)
    except OSError as error:
        return fail(f"{error.filename or data.path}: {error.strerror}")
    if outcome is None:
        return fail(
            f"node {identity.name} has a new key, but its running agent did not take it; "
            "restart the agent"
        )
    note(f"node {identity.name} has a new key; {outcome}")
    return print_result(f"{identity.id.subject}\n")


def _act_as_owner(directory: Path) -> None:
    """If running as root, switch the effective uid and gid to the owner of `directory`.

    The agent's user must own the key and certificate files that are written there.
    """
    if os.geteuid() == 0 and directory.exists() and (found := directory.stat()).st_uid:
        preload_error_layout()
        os.setegid(found.st_gid)
        os.seteuid(found.st_uid)


def _install(data: DataDirectory) -> str | None:
    """Install the node's new key and certificate, which are already in the data directory.

    A running agent installs them itself, so this function then only waits for the agent. Returns a
    message for the user, or None if the wait timed out.
    """
    from strongroom.agent.membership.trust import TrustHandover
    from strongroom.cluster.protocol.errors import AlreadyExists

    handover = TrustHandover(data)
    for _ in range(_POLLS):
        try:
            with data.locked():
                handover.install()
        except AlreadyExists:
            if not handover.is_pending:
                return "its running agent uses it now"
            select.select((), (), (), _POLL_S)  # `time.sleep` fails under libfaketime
        else:
            return advise_on_start(data.path)
    return None
