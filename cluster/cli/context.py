"""`strongroom context`: selects the cluster that commands talk to, and the operator they act as."""

import shlex
from argparse import Namespace
from datetime import UTC, datetime
from operator import itemgetter
from pathlib import Path

from strongroom.cluster import durable
from strongroom.cluster.cli.arguments import Parser, add_connection, verbs_of
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.context_files import (
    Context,
    ContextFiles,
    read_settings,
)
from strongroom.cluster.client.output import (
    ExitCode,
    print_object,
    print_result,
    print_rows,
    say,
    warn,
)
from strongroom.cluster.protocol.addresses import api_address
from strongroom.cluster.protocol.errors import (
    ClusterError,
    InvalidName,
    InvalidRequest,
    PermissionDenied,
)
from strongroom.cluster.protocol.parsing import flag, path_flag

_FIELDS = (
    ("", "used"),
    ("NAME", "name"),
    ("OPERATOR", "operator"),
    ("ROLE", "role"),
    ("TRUST DOMAIN", "trust_domain"),
    ("MANAGERS", "endpoints"),
    ("CERTIFICATE EXPIRES", "expires"),
)


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom context`."""
    verbs = verbs_of(parser)
    for name, run, help_text in (
        ("ls", _list, "list contexts; * marks the one in use"),
        ("show", _show, "show a context, without its key"),
        ("use", _use, "choose the context for later commands"),
        ("rm", _remove, "remove a context and its key from this machine"),
    ):
        verb = verbs.add_parser(name, help=help_text)
        verb.set_defaults(run=run)
        if name in {"use", "rm"}:
            verb.add_argument("name", metavar="NAME", help="the context's name")
            if name == "use":
                verb.add_argument(
                    "--manager",
                    type=flag(api_address),
                    action="append",
                    default=[],
                    metavar="HOST:PORT",
                    help="try this manager address first from now on; use it when a manager has "
                    "moved or is reached through NAT; repeatable",
                )
            continue
        if name == "show":
            verb.add_argument(
                "name",
                metavar="NAME",
                nargs="?",
                help="the context's name (default: the current context)",
            )
        verb.add_argument(
            "--format",
            choices=("table", "json"),
            default="table",
            help="output format (default: table)",
        )
        verb.add_argument("-q", "--quiet", action="store_true", help="print names only")
    export = verbs.add_parser(
        "export",
        help="write the TLS files that Docker clients need to connect to the managers",
        description="Writes ca.pem, cert.pem, key.pem and env.sh, like a Docker Datacenter client "
        "bundle. key.pem is your private key: anyone who reads it can act as you. The "
        "exported certificate is not renewed, so run the command again before it "
        "expires.",
    )
    export.add_argument(
        "--docker", type=path_flag, required=True, metavar="DIR", help="the directory to write to"
    )
    add_connection(export)
    export.set_defaults(run=_export)


def _list(args: Namespace) -> int:
    files = ContextFiles(read_settings())
    try:
        used = files.chosen(args.context).name
    except ClusterError:
        used = ""
    rows = []
    for name in files.names():
        try:
            rows.append(_shown(files, files.load(name), name == used))
        except InvalidName:
            warn(
                f"{files.directory}/{name}.json is not a valid file name for a context; rename or "
                "delete it"
            )
        except ClusterError as error:
            warn(error.message)
    columns = [(heading, itemgetter(field)) for heading, field in _FIELDS]
    print_rows(args, rows, columns, itemgetter("name"))
    return ExitCode.DONE


def _show(args: Namespace) -> int:
    files = ContextFiles(read_settings())
    context = files.chosen(args.name or args.context)
    shown = _shown(files, context, is_used=False)
    del shown["used"]
    print_object(args, {**shown, "revision": files.seen(context.name).revision}, name=context.name)
    return ExitCode.DONE


def _use(args: Namespace) -> int:
    files = ContextFiles(read_settings())
    files.use(args.name)
    if args.manager:
        seen = files.seen(args.name)
        files.remember(args.name, seen._replace(given=tuple(args.manager), last_good=""))
    say(f"context {args.name} is in use")
    return ExitCode.DONE


def _remove(args: Namespace) -> int:
    files = ContextFiles(read_settings())
    try:
        operator = files.load(args.name).operator
    except (InvalidRequest, PermissionDenied):
        operator = "NAME"
    files.remove(args.name)
    say(
        f"context {args.name} removed; to revoke its certificate too, an admin can run "
        f"`strongroom operator rm {operator}`"
    )
    return ExitCode.DONE


def _export(args: Namespace) -> int:
    from strongroom.cluster.protocol.api.authorities import list_anchors

    connection = connect(args)
    anchors = connection.send(list_anchors()).get("anchors")
    if anchors is None:
        raise InvalidRequest("the manager has no certificates for Docker's clients; upgrade it")
    directory = Path(args.docker).absolute()
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    context = connection.context
    environment = "".join(
        f"export {name}={shlex.quote(value)}\n"
        for name, value in (
            ("DOCKER_HOST", f"tcp://{connection.endpoints[0]}"),
            ("DOCKER_TLS_VERIFY", "1"),
            ("DOCKER_CERT_PATH", str(directory)),
        )
    )
    for name, content in (
        ("ca.pem", "".join(anchors).encode()),
        ("cert.pem", context.chain_pem.encode()),
        ("key.pem", context.key_pem.reveal()),
        ("env.sh", environment.encode()),
    ):
        durable.replace(directory / name, content)
    print_result(
        args,
        {"directory": str(directory)},
        f"written; use it with: . {shlex.quote(str(directory / 'env.sh'))}",
        name=str(directory),
    )
    return ExitCode.DONE


def _shown(files: ContextFiles, context: Context, is_used: bool) -> dict[str, object]:
    expires = datetime.fromtimestamp(context.not_after, UTC)
    return {
        "used": "*" if is_used else " ",
        "name": context.name,
        "operator": context.operator,
        "role": context.role,
        "trust_domain": context.trust_domain,
        "endpoints": list(files.seen(context.name).addresses(context)),
        "expires": expires.strftime("%Y-%m-%dT%H:%M:%SZ"),
    }
