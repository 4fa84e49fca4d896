"""`strongroom join`: adds this machine's manager to a cluster."""

import sys
from argparse import Namespace

from strongroom.cluster.cli.shared.arguments import Parser, add_admin_socket, add_join_addresses
from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.credentials import (
    credential_text,
    prompt_for_token_and_key,
    read_credential,
    read_unlock_key,
)
from strongroom.cluster.client.output import say
from strongroom.cluster.protocol.api import admin as api
from strongroom.cluster.protocol.errors import InvalidRequest


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom join`."""
    parser.epilog = "If the join is interrupted, run the same command again."
    add_join_addresses(parser)
    parser.add_argument(
        "--token-file",
        metavar="FILE",
        help="file with the join token from `token create --role manager` (default: standard "
        "input)",
    )
    parser.add_argument(
        "--unlock-key-file",
        metavar="FILE",
        help="file with an unlock key of the cluster (default: a prompt)",
    )
    add_admin_socket(parser)
    parser.set_defaults(run=_join)


def _join(args: Namespace) -> int:
    from_stdin = args.token_file in {None, "-"}
    if from_stdin and (args.unlock_key_file == "-" or not _can_prompt(args)):
        raise InvalidRequest(
            "join token and unlock key cannot both come from standard input; name a file with "
            "--token-file or --unlock-key-file"
        )
    if from_stdin and args.unlock_key_file is None:
        token, unlock_key = prompt_for_token_and_key()
    else:
        token = read_credential(args.token_file, "join token")
        unlock_key = read_unlock_key(args.unlock_key_file)
    body = api.JoinRequest(
        managers=args.manager,
        token=credential_text(token, "token or unlock key"),
        unlock_key=credential_text(unlock_key, "token or unlock key"),
    )
    for step in admin_socket.steps(args.admin_socket, api.join_cluster(body=body)):
        say(step)
    say("this manager has joined the cluster")
    return 0


def _can_prompt(args: Namespace) -> bool:
    return args.unlock_key_file is not None or sys.stdin.isatty()
