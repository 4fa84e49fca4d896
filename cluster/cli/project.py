"""`strongroom project`: limits for what carries a label."""

from argparse import ArgumentTypeError, Namespace
from typing import Final

from strongroom.cluster.cli.arguments import Parser, add_connection, count, label, verbs_of
from strongroom.cluster.cli.bulk import for_each
from strongroom.cluster.client.connection import connect, path_of
from strongroom.cluster.client.output import ExitCode, print_result, print_rows
from strongroom.cluster.protocol import answers

_LIMITS: Final = {
    "secrets": "secrets and configs",
    "bytes": "bytes of the stored versions of secrets and configs",
    "services": "services",
}
_COLUMNS = (("NAME", "name"), ("LABEL", "label"), *((what.upper(), what) for what in _LIMITS))


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom project`."""
    verbs = verbs_of(parser)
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
                metavar="N",
                help=f"maximum number of {words}; `none` for no limit",
            )
    rm = verbs.add_parser(
        "rm", help="remove projects; their secrets, configs and services are not removed"
    )
    rm.add_argument("names", metavar="NAME", nargs="+", help="one or more project names")
    for verb, run in ((create, _create), (ls, _list), (update, _update), (rm, _remove)):
        add_connection(verb)
        verb.set_defaults(run=run)


def _limit(text: str) -> int | str:
    """Return a whole number, or `none` for no limit."""
    try:
        return text if text == "none" else count(text)
    except ArgumentTypeError:
        raise ArgumentTypeError("takes a whole number, or none for no limit") from None


def _limits(args: Namespace) -> dict[str, object]:
    """Return the limits that were given, as the API has them."""
    given = {f"max_{what}": getattr(args, f"max_{what}") for what in _LIMITS}
    return {key: None if n == "none" else n for key, n in given.items() if n is not None}


def _create(args: Namespace) -> int:
    draft = {"name": args.name, "label": dict([args.label]), **_limits(args)}
    answer = connect(args).write("POST", "/v1/projects", draft)
    print_result(args, answer, f"project {args.name} created", "name")
    return ExitCode.DONE


def _list(args: Namespace) -> int:
    projects = answers.rows(connect(args).get("/v1/projects"), "projects")
    if args.format != "json":
        projects = [{**one, **_used(one)} for one in projects]
    print_rows(args, projects, _COLUMNS)
    return ExitCode.DONE


def _used(project: answers.Answer) -> dict[str, object]:
    limits = {what: project.get(f"max_{what}") for what in _LIMITS}
    return {
        what: str(project.get(what)) if limit is None else f"{project.get(what)} of {limit}"
        for what, limit in limits.items()
    }


def _update(args: Namespace) -> int:
    answer = connect(args).write("PATCH", path_of("projects", args.name), _limits(args))
    print_result(args, answer, f"project {args.name} updated", "name")
    return ExitCode.DONE


def _remove(args: Namespace) -> int:
    connection = connect(args)

    def remove(name: str) -> None:
        answer = connection.write("DELETE", path_of("projects", name))
        print_result(args, answer, f"project {name} removed", "name")

    return for_each(args.names, remove)
