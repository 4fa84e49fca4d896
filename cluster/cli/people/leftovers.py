"""`strongroom operator leftovers` and `accept`, and the list that `operator rm` prints.

`control.rules.rights.leftovers` explains what they list, and why.
"""

from argparse import Namespace
from typing import TYPE_CHECKING, Final

from strongroom.cluster.cli.shared.arguments import Verbs, set_api_handler
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.output import is_for_people, note, print_result, say, tell, warn

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strongroom.cluster.protocol.api.rights import Leftover

_PAGE: Final = "docs/how-to/teams.md#remove-somebody-who-left"


def add_leftover_verbs(verbs: Verbs) -> None:
    """Add `operator leftovers` and `operator accept`."""
    leftovers = verbs.add_parser(
        "leftovers",
        help="list what removed operators made that still gives access",
        description="Lists keys, operators, sign-on, nodes, managers and image "
        "signatures, each with the command that removes it. It includes what was made "
        "by operators whom a removed operator added.",
    )
    leftovers.add_argument(
        "name",
        metavar="NAME",
        nargs="?",
        help="list only what this removed operator made (default: all of them)",
    )
    set_api_handler(leftovers, _list, admin_socket=True)

    accept = verbs.add_parser(
        "accept",
        help="retain what a removed operator made, so that `status` no longer reports it",
        description="Accepting an operator also accepts everything that they have made.",
    )
    accept.add_argument("name", metavar="NAME", help="the removed operator")
    accept.add_argument(
        "ids", metavar="ID", nargs="*", help="ids from `operator leftovers` (default: all)"
    )
    set_api_handler(accept, _accept)


def print_leftovers(args: Namespace, name: str, leftovers: Sequence[Leftover], more: int) -> None:
    """Print a removed operator's leftovers, each with the command that deletes it.

    `name` is the operator's name. If the list was cut short, `more` is the number of omitted
    entries.
    """
    from strongroom.cluster.cli.backups.backup_rights import print_rights

    if args.quiet or args.format == "json":
        warn(f"what {name} made still gives access; see `strongroom operator leftovers {name}`")
        return
    say(f"what {name} made still gives access. These commands remove it:")
    print_rights(args, leftovers)
    if more:
        say(f"and {more} more; see `strongroom operator leftovers {name}`")
    _print_root_rotation(args, leftovers)
    tell(args, f"to retain one instead, run `strongroom operator accept {name} ID`; see {_PAGE}")


def _print_root_rotation(args: Namespace, leftovers: Sequence[Leftover]) -> None:
    from strongroom.cluster.cli.shared.printed_commands import PrintedCommands

    if any(leftover["command"][:2] == ["manager", "rm"] for leftover in leftovers):
        comment = "then, because a removed manager's disk has the root key"
        commands = PrintedCommands(for_people=is_for_people(args))
        commands.show(["key", "rotate", "--root"], comment)


def warn_of_unknown_origins(name: str, operators: Sequence[str]) -> None:
    """Warn that a removed admin may have added the operators listed in `operators`.

    `name` is the removed admin's name. The cluster has no record of who added these operators.
    """
    warn(
        f"it is not known who added {', '.join(operators)}: check that it was not {name}; the "
        "audit archives may show it"
    )


def _list(args: Namespace) -> None:
    from strongroom.cluster.cli.backups.backup_rights import print_rights
    from strongroom.cluster.protocol.api import rights as api

    leftovers = connect(args).send(api.list_leftovers(operator=args.name or ""))["leftovers"]
    print_rights(args, leftovers)
    if not args.quiet and args.format != "json":
        _print_root_rotation(args, leftovers)
    if not leftovers and not args.quiet:
        note("nothing is left to remove or accept, as far as the store records who made what")


def _accept(args: Namespace) -> None:
    from strongroom.cluster.protocol.api import rights as api

    choice = api.LeftoverChoice(operator=args.name, ids=args.ids)
    response = connect(args).send(api.accept_leftovers(body=choice))
    line = f"leftovers of {args.name} accepted: {response['accepted']}"
    print_result(args, response, line, name=response["name"])
