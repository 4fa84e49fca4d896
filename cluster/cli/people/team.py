"""`strongroom team`: manages teams, their members, and their access to labelled objects."""

from argparse import ArgumentTypeError, Namespace
from contextlib import suppress
from typing import Final

from strongroom.cluster.cli.shared import changes
from strongroom.cluster.cli.shared.arguments import Parser, Verbs, describe_absent, set_api_handler
from strongroom.cluster.cli.shared.bulk import for_each
from strongroom.cluster.cli.shared.inspecting import inspect_each
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.output import cell, print_result, warn
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import teams as api
from strongroom.cluster.protocol.api.directory import review_directory_group

LEVELS: Final = ("none", "view", "use", "control")
type _Levels = dict[str, dict[str, str]]
"""The access levels of a team's members, groups and grants.

For example: `{"member": {"ann": "control"}, "group": {}, "grant": {}}`.
"""
type _Wanted = dict[str, dict[str, api.LevelName]]
_COLUMNS: Columns[api.Team] = (
    ("NAME", lambda team: team["name"]),
    ("MEMBERS", lambda team: _as_flags(team["members"], implied="control")),
    ("GROUPS", lambda team: _as_flags(team["groups"], implied="control")),
    ("GRANTS", lambda team: _as_flags(team["grants"])),
)


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom team`."""
    verbs = Verbs(parser)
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
        "one of the team's services uses it, unless you pass --keep-services. Objects of a lost "
        "grant that the team still reaches through other labels are named.",
    )
    update.add_argument("name", metavar="NAME", help="the team's name")
    _add_changes(update)
    for kind, words in (
        ("member", "remove a member"),
        ("group", "remove a sign-on group"),
        ("grant", "remove the grant for a label"),
    ):
        metavar = "KEY=VALUE[:LEVEL]" if kind == "grant" else "NAME[:LEVEL]"
        words_on_level = f"{words}; with :LEVEL, only if it has this level"
        update.add_repeatable(f"--{kind}-rm", f"--no-{kind}", metavar=metavar, help=words_on_level)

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
        verb.add_switch(
            "--keep-services",
            help="let services keep secrets and configs that their teams may no longer use",
        )
    runs = ((create, _create), (update, _update), (ls, _list), (looked, _inspect), (rm, _remove))
    for verb, run in runs:
        set_api_handler(verb, run)


def _add_changes(parser: Parser) -> None:
    for flag, read, who in (
        ("--member", _member, "an operator"),
        ("--group", _group, "everyone in a sign-on group"),
    ):
        words = f"add {who}; with :LEVEL, they get at most this level"
        parser.add_repeatable(flag, type=read, metavar="NAME[:LEVEL]", help=words)
    parser.add_repeatable(
        "--grant",
        type=_grant,
        metavar="KEY=VALUE:LEVEL",
        help="grant view, use or control of all objects that have a label",
    )


def _member(text: str) -> tuple[str, str]:
    name, level = _group(text)
    if ":" in name:
        raise errors.InvalidName("a member has the form NAME, or NAME:view, :use or :control")
    return name, level


def _group(text: str) -> tuple[str, str]:
    """Split a group argument, `NAME` or `NAME:LEVEL`, into the name and the access level.

    The default level is "control". The name itself may contain colons.
    """
    name, _, level = text.rpartition(":")
    return (name, level) if name and level in LEVELS else (text, "control")


def _grant(text: str) -> tuple[str, str]:
    label, _, level = text.rpartition(":")
    if "=" not in label or level not in LEVELS:
        raise ArgumentTypeError("a grant has the form KEY=VALUE:view, :use or :control")
    return label, level


def _create(args: Namespace) -> None:
    draft = api.TeamDraft(
        name=args.name, members=dict(args.member), groups=dict(args.group), grants=dict(args.grant)
    )
    team = connect(args).send(api.create_team(body=draft))
    print_result(args, team, f"team {args.name} created", name=team.get("name"))
    _warn_of_groups(args, team)


def _update(args: Namespace) -> None:
    connection, present = connect(args), None
    if changes.is_wanted(args) or args.member_rm or args.group_rm or args.grant_rm:
        with suppress(
            errors.NotFound, errors.PermissionDenied, errors.IntegrityError
        ):  # the update gives the reason
            present = _get_levels(connection.send(api.inspect_team(args.name)))
    wanted, unmatched = _read_changes(args, present)
    update = api.TeamUpdate(
        members=wanted["member"],
        groups=wanted["group"],
        grants=wanted["grant"],
        keep_services=args.keep_services,
    )
    team = connection.send(api.update_team(args.name, body=update))
    for line in unmatched:
        warn(line)
    before = None if present is None else _named_levels(wanted, present)
    after = _named_levels(wanted, _get_levels(team))
    if before is not None:
        lines = changes.describe(changes.compare(before, after))
        changes.print_changes(args, lines or ["no member, group or grant has changed"])
    print_result(args, team, f"team {args.name} updated", name=team.get("name"))
    _warn_of_remaining_reach(args.name, team)
    _warn_of_groups(args, team)
    if before is not None and before != after:
        changes.print_undo(args, ("team", "update", args.name, *_undoing_flags(before, after)))


def _get_levels(team: api.Team) -> _Levels:
    return {"member": team["members"], "group": team["groups"], "grant": team["grants"]}


def _read_changes(args: Namespace, present: _Levels | None) -> tuple[_Wanted, list[str]]:
    """Return the access levels that the flags of `team update` ask for, and any warnings.

    `present` holds the team's current levels. A removal is returned as the level "none". Removing
    something that the team does not have causes a warning.

    Names may contain colons. So `--group-rm a:b` is read as NAME:LEVEL only if no group is named
    `a:b`.
    """
    wanted: _Wanted = {}
    unmatched = []
    for kind in ("member", "group", "grant"):
        wanted[kind] = dict(getattr(args, kind))
        levels = {} if present is None else present[kind]
        with_level = {f"{name}:{level}": name for name, level in levels.items()}
        for text in getattr(args, f"{kind}_rm"):
            if text in with_level and text not in levels:
                wanted[kind].setdefault(
                    with_level[text], "none"
                )  # another flag may set a new level
                continue
            wanted[kind][text] = "none"  # also ends a membership that waits after a restore
            if present is not None and text not in levels:
                absent = describe_absent(f"team {args.name}", kind, text, with_level)
                if kind == "member" and ":" in text:  # the manager refuses such a name
                    raise errors.InvalidName(absent)
                unmatched.append(absent)
    return wanted, unmatched


def _named_levels(wanted: _Wanted, team: _Levels) -> _Levels:
    """Return the entries of `team` that the user named on the command line (`wanted`).

    The command reports only these entries, because someone else may have changed the rest.
    """
    return {
        kind: {name: level for name, level in levels.items() if name in wanted[kind]}
        for kind, levels in team.items()
    }


def _undoing_flags(before: _Levels, after: _Levels) -> list[str]:
    flags, lowers = [], False
    for kind, levels in before.items():
        for name in levels | after[kind]:
            old, new = levels.get(name, "none"), after[kind].get(name, "none")
            if old != new:
                flag, value = (
                    (f"--{kind}-rm", name) if old == "none" else (f"--{kind}", f"{name}:{old}")
                )
                flags += [f"{flag}={value}"] if value.startswith("-") else [flag, value]
                lowers = lowers or LEVELS.index(old) < LEVELS.index(new)
    # Services that the team reached only by this update had their secrets before it too.
    return [*flags, "--keep-services"] if lowers else flags


def _warn_of_groups(args: Namespace, team: api.Team) -> None:
    # The change is made, so nothing here may fail the command. Without a directory, the response is
    # NotFound.
    with suppress(errors.ClusterError):
        for group in dict(args.group):
            if group in team["groups"]:
                for warning in connect(args).send(review_directory_group(group=group))["warnings"]:
                    warn(warning)


def _warn_of_remaining_reach(team: str, response: api.RemainingReach) -> None:
    for reached in response.get("still_reached", ()):
        who = ", ".join(reached["operators"]) or f"team {team}"
        kind, name = reached["kind"], reached["name"]
        verb = "update" if kind == "service" else "label"
        flags = " ".join(f"--label-rm {key}" for key in reached["through"])
        warn(
            f"{kind} {name} stays in reach of {who} ({reached['level']}) through "
            f"{cell(reached['through'])}; to end that, "
            f"run `strongroom {kind} {verb} {name} {flags}`"
        )
    if more := response.get("still_reached_more"):
        warn(f"{more:,} more objects stay in reach through these or other labels")


def _list(args: Namespace) -> None:
    print_rows(args, connect(args).send(api.list_teams())["teams"], _COLUMNS)


def _as_flags(levels: dict[str, str], implied: str = "") -> list[str]:
    """Format a dictionary of access levels as flag values of the form `NAME:LEVEL`.

    `implied` is the flag's default level. An entry with that level is written as just `NAME`.
    """
    return [key if level == implied else f"{key}:{level}" for key, level in levels.items()]


def _inspect(args: Namespace) -> int:
    return inspect_each(args, args.names, api.inspect_team)


def _remove(args: Namespace) -> int:
    connection = connect(args)

    def remove(name: str) -> None:
        removed = connection.send(api.remove_team(name, keep_services=args.keep_services))
        print_result(args, removed, f"team {name} removed", name=removed.get("name"))
        _warn_of_remaining_reach(name, removed)
        if count := removed.get("signing_policies"):
            warn(
                f"signing policies that still require team {name}: {count}; they admit no new "
                "image until you create the team again or change them: see "
                "`strongroom image policies`"
            )

    return for_each(connection, args.names, remove)
