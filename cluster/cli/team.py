"""`strongroom team`: who works together, and what they may do with which labels."""

from argparse import ArgumentTypeError, Namespace
from typing import Final

from strongroom.cluster.cli.arguments import Parser, add_connection, verbs_of
from strongroom.cluster.cli.bulk import for_each, inspect
from strongroom.cluster.client.connection import connect, path_of
from strongroom.cluster.client.output import ExitCode, print_result, print_rows, warn
from strongroom.cluster.protocol import answers

LEVELS: Final = ("none", "view", "use", "control")
_COLUMNS = (("NAME", "name"), ("MEMBERS", "members"), ("GROUPS", "groups"), ("GRANTS", "grants"))


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom team`."""
    verbs = verbs_of(parser)
    create = verbs.add_parser(
        "create",
        help="create a team",
        description="A grant applies to all secrets, configs and services that have a label. "
        "Level `view` allows listing and inspecting them. `use` also lets the team's "
        "services refer to them. `control` also allows creating, changing and "
        "removing them. If several grants apply to an object, the highest level wins.",
    )
    create.add_argument("name", metavar="NAME", help="a name for the new team")
    _add_changes(create)

    update = verbs.add_parser(
        "update",
        help="change a team's members and grants",
        description="A change that removes a team's access to a secret or config is refused while "
        "one of the team's services uses it, unless you pass --keep-services.",
    )
    update.add_argument("name", metavar="NAME", help="the team's name")
    _add_changes(update)
    for flag, words in (
        ("--no-member", "remove a member"),
        ("--no-group", "remove a sign-on group"),
        ("--no-grant", "remove the grant for a label"),
    ):
        metavar = "KEY=VALUE" if flag == "--no-grant" else "NAME"
        update.add_argument(flag, action="append", default=[], metavar=metavar, help=words)

    ls = verbs.add_parser(
        "ls", help="list teams; only admins and auditors see teams that they are not in"
    )
    looked = verbs.add_parser("inspect", help="show a team and its current members")
    looked.add_argument("names", metavar="NAME", nargs="+", help="one or more team names")
    rm = verbs.add_parser(
        "rm", help="remove teams; their secrets, configs and services are not removed"
    )
    rm.add_argument("names", metavar="NAME", nargs="+", help="one or more team names")
    for verb in (update, rm):
        verb.add_argument(
            "--keep-services",
            action="store_true",
            help="let services keep secrets and configs that their teams may no longer use",
        )
    runs = ((create, _create), (update, _update), (ls, _list), (looked, _inspect), (rm, _remove))
    for verb, run in runs:
        add_connection(verb)
        verb.set_defaults(run=run)


def _add_changes(parser: Parser) -> None:
    for flag, words in (
        ("--member", "add an operator; with :LEVEL, they get at most this level"),
        ("--group", "add everyone in a sign-on group; with :LEVEL, they get at most this level"),
    ):
        parser.add_argument(
            flag, type=_member, action="append", default=[], metavar="NAME[:LEVEL]", help=words
        )
    parser.add_argument(
        "--grant",
        type=_grant,
        action="append",
        default=[],
        metavar="KEY=VALUE:LEVEL",
        help="grant view, use or control of all objects that have a label",
    )


def _member(text: str) -> tuple[str, str]:
    """Return name and level of `NAME` or `NAME:LEVEL`; the name may contain colons."""
    name, _, level = text.rpartition(":")
    return (name, level) if name and level in LEVELS else (text, "control")


def _grant(text: str) -> tuple[str, str]:
    label, _, level = text.rpartition(":")
    if "=" not in label or level not in LEVELS:
        raise ArgumentTypeError("a grant has the form KEY=VALUE:view, :use or :control")
    return label, level


def _change(args: Namespace) -> dict[str, object]:
    return {"members": dict(args.member), "groups": dict(args.group), "grants": dict(args.grant)}


def _create(args: Namespace) -> int:
    answer = connect(args).write("POST", "/v1/teams", {"name": args.name, **_change(args)})
    print_result(args, answer, f"team {args.name} created", "name")
    return ExitCode.DONE


def _update(args: Namespace) -> int:
    args.member += [(name, "none") for name in args.no_member]
    args.group += [(name, "none") for name in args.no_group]
    args.grant += [(label, "none") for label in args.no_grant]
    change = {**_change(args), "keep_services": args.keep_services}
    answer = connect(args).write("PATCH", path_of("teams", args.name), change)
    print_result(args, answer, f"team {args.name} updated", "name")
    return ExitCode.DONE


def _list(args: Namespace) -> int:
    teams = answers.rows(connect(args).get("/v1/teams"), "teams")
    if args.format != "json":
        teams = [{**team, **_texts(team)} for team in teams]
    print_rows(args, teams, _COLUMNS)
    return ExitCode.DONE


def _texts(team: answers.Answer) -> dict[str, object]:
    """Return members, groups and grants as the flags have them."""
    texts: dict[str, object] = {}
    for field in ("members", "groups", "grants"):
        levels = team.get(field)
        pairs = levels.items() if isinstance(levels, dict) else ()
        plain = "" if field == "grants" else "control"
        texts[field] = [key if level == plain else f"{key}:{level}" for key, level in pairs]
    return texts


def _inspect(args: Namespace) -> int:
    return inspect(args, connect(args), args.names, lambda name: path_of("teams", name))


def _remove(args: Namespace) -> int:
    connection = connect(args)
    query = [("keep_services", "true")] if args.keep_services else []

    def remove(name: str) -> None:
        answer = connection.write("DELETE", path_of("teams", name), query=query)
        print_result(args, answer, f"team {name} removed", "name")
        if count := answer.get("signing_policies"):
            warn(
                f"signing policies that still require team {name}: {count}; they admit no new "
                "image until you create the team again or change them: see "
                "`strongroom image policies`"
            )

    return for_each(args.names, remove)
