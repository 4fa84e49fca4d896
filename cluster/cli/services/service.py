"""`strongroom service`: defines which services get which secrets and configs, on which nodes."""

from argparse import SUPPRESS, Namespace
from collections.abc import Iterator
from contextlib import suppress

from strongroom.cluster.cli.delivery.rollout import change_of, follow
from strongroom.cluster.cli.delivery.signing_policy import policy_for_new
from strongroom.cluster.cli.delivery.update_flags import add_health_flags
from strongroom.cluster.cli.services.service_spec import (
    add_change_flags,
    add_spec_flags,
    new_service,
)
from strongroom.cluster.cli.services.service_tasks import show_tasks
from strongroom.cluster.cli.shared import arguments
from strongroom.cluster.cli.shared.bulk import add_filter, for_each, matches
from strongroom.cluster.cli.shared.features import add_feature_verbs
from strongroom.cluster.cli.shared.inspecting import inspect_each
from strongroom.cluster.client import layouts, output
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.layouts import Columns
from strongroom.cluster.client.output import ExitCode
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.api.previews import ServicePlan, preview_service
from strongroom.cluster.protocol.dev_paths import SECRETS, get_dev_directory
from strongroom.cluster.protocol.errors import (
    ClusterError,
    IntegrityError,
    NotFound,
    PermissionDenied,
)
from strongroom.cluster.protocol.service_ids import IdRange


def _describe_tasks(service: api.Service) -> str:
    desired = "global" if service["spec"].get("global") else service.get("tasks_desired")
    failing = f" ({service['tasks_failing']} failing)" if service.get("tasks_failing") else ""
    return f"{service.get('tasks_running')}/{desired}{failing}"


def _sources(service: api.Service, *, config: bool) -> list[str | None]:
    references = service["spec"]["references"]
    return [
        reference.get("source")
        for reference in references
        if bool(reference.get("config")) is config
    ]


_COLUMNS: Columns[api.Service] = (
    ("NAME", lambda service: service.get("name")),
    ("TASKS", _describe_tasks),
    ("SECRETS", lambda service: _sources(service, config=False)),
    ("CONFIGS", lambda service: _sources(service, config=True)),
    ("CONSTRAINTS", lambda service: service["spec"].get("constraints")),
    ("SPEC", lambda service: service.get("spec_number")),
    ("UPDATED", lambda service: service.get("updated_at")),
)
_NAME_COLUMNS: Columns[api.ReservedName] = (
    ("NAME", lambda reserved: reserved.get("name")),
    ("LABELS", lambda reserved: reserved.get("labels")),
    ("REMOVED", lambda reserved: reserved.get("removed_at")),
    ("TAKEN BY", lambda reserved: reserved.get("taken_by")),
)


def add_commands(parser: arguments.Parser) -> None:
    """Add the verbs of `strongroom service`."""
    verbs = arguments.Verbs(parser)

    create = verbs.add_parser(
        "create",
        help="create a service and wait until its files are on the nodes",
        description="A service names an application and the secrets that it gets. Each node "
        "that has its files is one task. To start the program, use `strongroom-agent exec`.",
    )
    update = verbs.add_parser(
        "update",
        help="change a service; settings that you do not name are unchanged",
        description="--secret, --config, --constraint, --placement-pref and --label replace the "
        "whole list; the flags ending in -add and -rm change single entries.",
    )
    for verb, run in ((create, _create), (update, _update)):
        verb.add_argument("name", metavar="NAME", help="the service's name")
        add_spec_flags(verb)
        verb.set_defaults(run=run)
    add_health_flags(create, change=False)
    create.add_switch(
        "--volume",
        help="for containers: report all missing secrets at once, and print the volume definition "
        "for the compose file",
    )
    add_change_flags(update)
    arguments.add_signing_policy(create, change=False)
    arguments.add_signing_policy(update, change=True)
    update.add_switch("--rollback", help=SUPPRESS)

    rollback = verbs.add_parser("rollback", help="restore the service's previous spec")
    rollback.add_argument("name", metavar="NAME", help="the service's name")
    rollback.add_switch("--dry-run", help="only show the differences, and change nothing")
    rollback.set_defaults(run=_roll_back)
    for verb in (create, update, rollback):
        arguments.add_waiting(verb)
        arguments.add_connection(verb)

    for name, run, help_text in (
        ("inspect", _inspect, "show a service's spec and the previous one"),
        ("ps", show_tasks, "list a service's tasks (one per node), with their files and health"),
    ):
        verb = verbs.add_parser(name, help=help_text)
        verb.add_argument("names", metavar="NAME", nargs="+", help="one or more service names")
        arguments.set_api_handler(verb, run)

    ids = verbs.add_parser("ids", help="show or set the range for the uids and gids of services")
    ids.add_argument(
        "range",
        nargs="?",
        metavar="FIRST-LAST",
        help="the new range; existing services keep their ids (default: show the range)",
    )
    arguments.set_api_handler(ids, _ids)

    rm = verbs.add_parser(
        "rm",
        help="remove a service and its files on every node",
        description="Prints the `service create` command that creates the service again. That "
        "includes the arguments of its commands; -q leaves it out.",
    )
    rm.add_argument("names", metavar="NAME", nargs="+", help="one or more service names")
    rm.add_switch(
        "--give-up-name",
        help="release the name for any deployer; by default it stays reserved, see `service names`",
    )
    arguments.set_api_handler(rm, _remove)

    names = verbs.add_parser(
        "names",
        help="list or release the reserved names of removed services",
        description="Certificates contain a service's name, so the name stays reserved after the "
        "service is removed. Only operators whose scope includes the service's labels "
        "can create a service with that name again.",
    )
    names.add_argument(
        "--give-up",
        metavar="NAME",
        nargs="+",
        default=[],
        help="release these names, so that any deployer can use them",
    )
    arguments.set_api_handler(names, _names)

    add_feature_verbs("service", verbs)
    ls = verbs.add_parser("ls", help="list services")
    add_filter(ls, "services")
    arguments.set_api_handler(ls, _list)


def _create(args: Namespace) -> int:
    body = new_service(args)
    connection = connect(args)
    if args.volume:
        from strongroom.cluster.cli.services.service_volume import explain_volume, require_sources

        require_sources(connection, body.references if args.secret else ())
    preview = preview_service(args.name, body=ServicePlan(spec=body, is_new=True))
    with policy_for_new(args, "service", preview):
        response = connection.send(api.create_service(body=body))
    code = follow(args, connection, change_of(response), f"service {args.name}", service=args.name)
    if args.volume and args.format == "table" and not args.quiet:
        explain_volume(connection, args.name)
    is_delivered = code == ExitCode.DONE and not args.detach
    if is_delivered and get_dev_directory() and args.format == "table" and not args.quiet:
        _print_dev_files(args.name)
    if is_delivered and output.is_for_people(args) and not args.volume:
        where = "" if get_dev_directory() else " on its node, as root,"
        command = f"strongroom-agent exec --service {args.name} -- PROGRAM"
        output.tell(args, f"start its program{where} with `{command}`")
    return code


def _print_dev_files(service: str) -> None:
    """Print the paths of the files that a service has on the node of the dev cluster."""
    from pathlib import Path

    for file in sorted(Path(get_dev_directory(), SECRETS, service).glob("*")):
        if not file.name.startswith(".."):
            output.say(f"file: {file}")


def _update(args: Namespace) -> int:
    from strongroom.cluster.cli.services.service_update import update

    return update(args)


def _roll_back(args: Namespace) -> int:
    from strongroom.cluster.cli.services.service_update import roll_back

    return roll_back(args)


def _list(args: Namespace) -> None:
    services = [
        service
        for page in connect(args).pages(api.list_services())
        for service in page["services"]
        if matches(args.filter, service.get("name"), service["spec"].get("labels"))
    ]
    has_configs = any(_sources(service, config=True) for service in services)
    columns = [column for column in _COLUMNS if has_configs or column[0] != "CONFIGS"]
    layouts.print_rows(args, services, columns, for_people=[("SPEC", lambda _service: None)])


def _inspect(args: Namespace) -> int:
    return inspect_each(args, args.names, api.inspect_service)


def _remove(args: Namespace) -> int:
    from strongroom.cluster.cli.services.service_settings import list_create_flags
    from strongroom.cluster.cli.shared import changes
    from strongroom.cluster.client.retained_files import warn_of_retained_files

    connection = connect(args)

    def remove(name: str) -> None:
        service = None
        with suppress(IntegrityError, NotFound, PermissionDenied):  # the removal decides for itself
            if args.format == "json" or not args.quiet:
                service = connection.send(api.inspect_service(name))
        response = connection.send(api.remove_service(name, keep_name=not args.give_up_name))
        result = response if service is None else {**response, "spec": service["spec"]}
        output.print_result(args, result, f"service {name} removed", name=response.get("name"))
        if service is not None:
            if service.get("tasks_running") or service.get("tasks_failing"):
                loss = "its files are erased, also for programs that still run"
                changes.print_changes(args, [loss])
            if changes.is_wanted(args):
                changes.print_changes(args, list(_describe_old_pins(connection, service)))
            flags = list_create_flags(service["spec"])
            changes.print_undo(args, ("service", "create", name, *flags))
        warn_of_retained_files(connection, name)

    return for_each(connection, args.names, remove)


def _describe_old_pins(connection: Connection, service: api.Service) -> Iterator[str]:
    """Yield a line for each pin of a removed `service` that `service create` may now refuse."""
    from strongroom.cluster.protocol.api.secrets import inspect_secret

    references = (file for file in service["spec"]["references"] if not file.get("config"))
    pins = ((file["source"], str(file["version"])) for file in references)
    for name, number in dict.fromkeys(pin for pin in pins if pin[1].isdecimal()):
        primary = ""
        with suppress(ClusterError):  # the service is gone, and its undo must still be printed
            versions = connection.send(inspect_secret(name))["versions"]
            primary = next(str(row["number"]) for row in versions if row["state"] == "primary")
        if number != primary:
            yield (
                f"it pinned version {number} of secret {name}; once that retires, the undo works "
                f"only without `version={number}`; see docs/how-to/undo.md#a-removed-service"
            )


def _ids(args: Namespace) -> None:
    request = api.show_service_ids()
    if args.range is not None:
        wanted = IdRange.parse(args.range)
        request = api.change_service_ids(
            body=api.ServiceIdsChange(first=wanted.first, last=wanted.last)
        )
    ids = connect(args).send(request)
    line = f"services have uids and gids from {ids['first']}-{ids['last']}"
    output.print_result(args, ids, line, name=ids["first"])


def _names(args: Namespace) -> None:
    connection = connect(args)
    if not args.give_up:
        pages = connection.pages(api.list_service_names())
        layouts.print_rows(
            args, [reserved for page in pages for reserved in page["names"]], _NAME_COLUMNS
        )
        return
    for name in args.give_up:
        response = connection.send(api.release_service_name(name))
        output.print_result(
            args, response, f"name {name} is free for any deployer", name=response.get("name")
        )
