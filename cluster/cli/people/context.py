"""`strongroom context`: selects the cluster that commands talk to, and the operator they act as."""

from argparse import Namespace
from datetime import UTC, datetime
from operator import itemgetter

from strongroom.cluster.cli.shared.arguments import Parser, Verbs, add_format
from strongroom.cluster.cli.shared.features import add_feature_verbs
from strongroom.cluster.client.cluster_flag import CLUSTER_FLAG, UNKNOWN_CONTEXT, ClusterFlag
from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.client.layouts import print_object, print_rows
from strongroom.cluster.client.output import say, tell, warn
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.addresses import api_address
from strongroom.cluster.protocol.parsing import flag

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
    verbs = Verbs(parser)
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
                verb.add_repeatable(
                    "--manager",
                    type=flag(api_address),
                    metavar="HOST:PORT",
                    help="try this manager address first from now on; use it when a manager has "
                    "moved or is reached through NAT; repeatable",
                )
                verb.add_switch(
                    "--accept-older-store",
                    help="forget the newest revision that this context has seen; use it after a "
                    "manager was reverted to a snapshot",
                )
            continue
        if name == "show":
            verb.add_argument(
                "name",
                metavar="NAME",
                nargs="?",
                help="the context's name (default: the current context)",
            )
        add_format(verb)
        verb.add_switch("-q", "--quiet", help="print names only")
    add_feature_verbs("context", verbs)


def _list(args: Namespace) -> None:
    files = ContextFiles(read_settings())
    try:
        used = files.chosen(args.context).name
    except errors.ClusterError:
        used = ""
    rows = []
    for name in files.names():
        try:
            rows.append(_describe_context(files, files.load(name), name == used))
        except errors.InvalidName:
            warn(
                f"{files.directory}/{name}.json is not a valid file name for a context; rename or "
                "delete it"
            )
        except errors.ClusterError as error:
            warn(error.message)
    columns = [(heading, itemgetter(field)) for heading, field in _FIELDS]
    print_rows(args, rows, columns, itemgetter("name"))


def _show(args: Namespace) -> None:
    files = ContextFiles(read_settings())
    context = files.chosen(args.name or args.context)
    shown = _describe_context(files, context, is_used=False)
    del shown["used"]
    print_object(args, {**shown, "revision": files.seen(context.name).revision}, name=context.name)


def _use(args: Namespace) -> None:
    files = ContextFiles(read_settings())
    files.use(args.name)
    if args.manager:
        seen = files.seen(args.name)
        files.remember(args.name, seen._replace(given=tuple(args.manager), last_good=""))
    if args.accept_older_store:
        files.remember(args.name, files.seen(args.name)._replace(revision=""))
    say(f"context {args.name} is in use")
    if (named := read_settings().context) not in {None, args.name}:
        effect = f"still use context {named}" if named else "are refused while it is empty"
        warn(
            f"STRONGROOM_CONTEXT overrides this, so commands here {effect}; run "
            f"`export STRONGROOM_CONTEXT={args.name}`"
        )


def _remove(args: Namespace) -> None:
    files = ContextFiles(read_settings())
    try:
        operator = files.load(args.name).operator
    except errors.InvalidRequest, errors.PermissionDenied:
        operator = "NAME"
    files.remove(args.name)
    # The certificate belongs to the removed context's cluster, which no other may reach.
    CLUSTER_FLAG.set(ClusterFlag(UNKNOWN_CONTEXT if files.names() else None))
    tell(
        args,
        f"context {args.name} removed; to revoke its certificate too, an admin can run "
        f"`strongroom operator rm {operator}`",
    )
    if files.names():
        try:
            warn(f"the current context is now {files.chosen(None).name}")
        except errors.ClusterError as error:
            warn(f"no context is current now: {error.message}")


def _describe_context(files: ContextFiles, context: Context, is_used: bool) -> dict[str, object]:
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
