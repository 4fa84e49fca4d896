"""`strongroom unlock`: unlocks this machine's manager after a start."""

import sys
from argparse import Namespace

from strongroom.cluster.cli.shared.arguments import Parser, add_admin_socket
from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.credentials import credential_text, read_unlock_key
from strongroom.cluster.client.output import say, warn
from strongroom.cluster.protocol.api import admin as api


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom unlock`."""
    parser.add_argument(
        "--unlock-key-file",
        "--key-file",
        dest="key_file",
        metavar="FILE",
        help="file with the unlock key (default: standard input or a prompt)",
    )
    parser.add_switch("--detach", help="do not wait until a majority of managers is up")
    add_admin_socket(parser)
    parser.set_defaults(run=_unlock)


def _unlock(args: Namespace) -> int:
    body = api.UnlockRequest(
        unlock_key=credential_text(read_unlock_key(args.key_file), "unlock key")
    )
    may_advise = sys.stderr.isatty()
    for step in admin_socket.steps(args.admin_socket, api.unlock_manager(body=body)):
        say(step)
        if args.detach:
            # The first line means that the seal file is open; later steps wait for other managers.
            return 0
        if may_advise and step.startswith("waiting for quorum"):
            may_advise = False
            warn("the key is accepted, so Ctrl-C is safe; a majority of managers must be unlocked")
    say("unlocked")
    return 0
