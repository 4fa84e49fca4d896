"""`backup rights`: lets an admin review access rights after a restore.

A backup may contain rights that have since been withdrawn. So a restore *suspends* rights, which
then have no effect until an admin confirms (*admits*) them. The admin can also discard them.
"""

from argparse import Namespace
from typing import TYPE_CHECKING

from strongroom.cluster.cli.shared.arguments import Verbs, set_api_handler
from strongroom.cluster.cli.shared.bulk import for_each
from strongroom.cluster.cli.shared.root_key import report_new_root_key
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.output import (
    is_for_people,
    note,
    print_json,
    print_result,
    say,
)
from strongroom.cluster.protocol.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strongroom.cluster.protocol.api.rights import Right


def add_rights_verbs(verbs: Verbs) -> None:
    """Add `backup rights` and its subcommands `ls`, `admit` and `discard`."""
    rights = verbs.add_parser(
        "rights", help="admit or discard the rights that wait after a restore or a quorum recovery"
    )
    verbs = Verbs(rights, "rights_verb")
    ls = verbs.add_parser(
        "ls",
        help="list the rights that await admission, with the commands that admit them",
        description="Operators, sign-on, team memberships, recovery keys, unlock keys, signing "
        "keys and image signatures may have been removed after the backup. They give "
        "no access until you admit them.",
    )
    admit = verbs.add_parser("admit", help="make restored rights valid again")
    discard = verbs.add_parser(
        "discard",
        help="permanently remove rights that await admission",
        description="Discarding an operator also discards their memberships and signing keys. "
        "Discarded signatures are withdrawn, so containers that rely on them lose "
        "their files. Discarding an unlock key or a recovery key replaces the root key.",
    )
    for verb in (admit, discard):
        verb.add_argument(
            "ids",
            metavar="ID",
            nargs="+",
            help="an id from `backup rights ls -q`, or its first parts: team/red is every member "
            "and group of team red",
        )
    for verb, run in ((ls, _list), (admit, _decide), (discard, _decide)):
        set_api_handler(verb, run, admin_socket=True)


def print_rights(args: Namespace, rights: Sequence[Right]) -> None:
    """Print the access rights that wait for an admin's confirmation after a restore.

    In text format, each right is followed by the command that enables it again.
    """
    from strongroom.cluster.cli.shared.printed_commands import PrintedCommands

    if args.format == "json" and not args.quiet:
        print_json(rights)
        return
    commands = PrintedCommands(for_people=is_for_people(args))
    for right in rights:
        if args.quiet:
            say(right["id"])
        else:
            commands.show(right["command"], f"{right['id']}: {right['description']}")


def _list(args: Namespace) -> None:
    from strongroom.cluster.protocol.api import rights as api

    rights = connect(args).send(api.list_waiting_rights())["rights"]
    print_rights(args, rights)
    if not rights and not args.quiet:
        note("no right waits for admission")


def _decide(args: Namespace) -> int:
    from strongroom.cluster.protocol.api import rights as api

    connection = connect(args)
    admits = args.rights_verb == "admit"
    operation = api.admit_right if admits else api.discard_right
    discarded_keys: list[str] = []

    def decide_matching(wanted: str) -> None:
        waiting = [right["id"] for right in connection.send(api.list_waiting_rights())["rights"]]
        below = [
            waiting_id for waiting_id in waiting if waiting_id.startswith(f"{wanted.rstrip('/')}/")
        ]
        if wanted not in waiting and not below:
            raise NotFound(f"no right '{wanted}' waits; see `strongroom backup rights ls`")
        for right_id in [wanted] if wanted in waiting else below:
            choice = api.RightChoice(id=right_id)
            while (response := connection.send(operation(body=choice)))["remaining"]:
                pass
            line = f"{right_id} {'admitted' if admits else 'discarded'}"
            print_result(args, response, line, name=right_id)
            if not admits and right_id.partition("/")[0] in {"unlock-key", "recovery-key"}:
                discarded_keys.append(right_id)

    exit_code = for_each(connection, args.ids, decide_matching)
    if discarded_keys:
        report_new_root_key(args, connection)
    return exit_code
