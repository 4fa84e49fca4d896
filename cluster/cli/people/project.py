"""`strongroom project`: manages quotas for all objects that have a given label."""

from argparse import ArgumentTypeError, Namespace
from typing import Final

from strongroom.cluster.cli.shared.arguments import Parser, Verbs, count, label, set_api_handler
from strongroom.cluster.cli.shared.bulk import for_each
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.output import print_result
from strongroom.cluster.protocol.api import projects as api
from strongroom.cluster.protocol.api.declaration import UNSET

_LIMITS: Final = {
    "secrets": "secrets and configs",
    "bytes": "bytes of the stored versions of secrets and configs",
    "services": "services",
}
_COLUMNS: Columns[api.Project] = (
    ("NAME", lambda project: project["name"]),
    ("LABEL", lambda project: project["label"]),
    ("SECRETS", lambda project: _usage(project["secrets"], project["max_secrets"])),
    ("BYTES", lambda project: _usage(project["bytes"], project["max_bytes"])),
    ("SERVICES", lambda project: _usage(project["services"], project["max_services"])),
    ("CLOSED", lambda project: project.get("closed", False)),
)


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom project`."""
    verbs = Verbs(parser)
    create = verbs.add_parser(
        "create", help="create a project: quotas for all objects that have a label"
    )
    create.add_argument("name", metavar="NAME", help="a name for the new project")
    create.add_argument(
        "-l",
        "--label",
        type=label,
        required=True,
        metavar="KEY=VALUE",
        help="the label of the objects that count towards the quotas",
    )
    ls = verbs.add_parser("ls", help="list projects with their limits and current usage")
    update = verbs.add_parser(
        "update",
        help="change a project's limits",
        description="If a new limit is below the current usage, nothing is removed, but further "
        "growth is refused.",
    )
    update.add_argument("name", metavar="NAME", help="the project's name")
    for verb in (create, update):
        for what, words in _LIMITS.items():
            verb.add_argument(
                f"--max-{what}",
                type=_limit,
                default=UNSET,
                metavar="N",
                help=f"maximum number of {words}; `none` for no limit (default for a new project)",
            )
        verb.add_argument(
            "--closed",
            action="store_const",
            const=True,
            help="the default: only the owners of the project's label may put it on an object",
        )
    rm = verbs.add_parser(
        "rm", help="remove projects; their secrets, configs and services are not removed"
    )
    rm.add_argument("names", metavar="NAME", nargs="+", help="one or more project names")
    for verb, run in ((create, _create), (ls, _list), (update, _update), (rm, _remove)):
        set_api_handler(verb, run)


def _limit(text: str) -> int | None:
    """Parse a quota as a whole number; return None, meaning unlimited, for the text "none"."""
    try:
        return None if text == "none" else count(text)
    except ArgumentTypeError:
        raise ArgumentTypeError("takes a whole number, or none for no limit") from None


def _create(args: Namespace) -> None:
    draft = api.ProjectDraft(
        name=args.name,
        label=dict([args.label]),
        max_secrets=args.max_secrets,
        max_bytes=args.max_bytes,
        max_services=args.max_services,
        closed=args.closed,
    ).without_defaults()
    project = connect(args).send(api.create_project(body=draft))
    print_result(args, project, f"project {args.name} created", name=project.get("name"))


def _list(args: Namespace) -> None:
    print_rows(
        args,
        connect(args).send(api.list_projects())["projects"],
        _COLUMNS,
        for_people=[("BYTES", _describe_bytes)],
    )


def _describe_bytes(project: api.Project) -> str:
    from strongroom.cluster.client.readable import size

    used, limit = size(project["bytes"]), project["max_bytes"]
    return used if limit is None else f"{used} of {size(limit)}"


def _usage(used: int, limit: int | None) -> str:
    return str(used) if limit is None else f"{used} of {limit}"


def _update(args: Namespace) -> None:
    limits = api.ProjectLimits(
        max_secrets=args.max_secrets,
        max_bytes=args.max_bytes,
        max_services=args.max_services,
        closed=args.closed,
    ).without_defaults()
    project = connect(args).send(api.update_project(args.name, body=limits))
    print_result(args, project, f"project {args.name} updated", name=project.get("name"))


def _remove(args: Namespace) -> int:
    connection = connect(args)

    def remove(name: str) -> None:
        removed = connection.send(api.remove_project(name))
        print_result(args, removed, f"project {name} removed", name=removed.get("name"))

    return for_each(connection, args.names, remove)
