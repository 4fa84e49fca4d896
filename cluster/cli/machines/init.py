"""`strongroom init`: creates a cluster whose first manager is the manager on this machine.

The unlock key is written to a file or the terminal before the cluster is created. So a failure
cannot leave a cluster whose unlock key nobody has.
"""

from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import nullcontext

from strongroom.cluster.cli.shared.arguments import Parser, add_admin_socket, add_engine, duration
from strongroom.cluster.cli.shared.empty_manager import naming_cluster_first, require_empty
from strongroom.cluster.client import admin_socket, credentials
from strongroom.cluster.client.cluster_flag import CLUSTER_FLAG, choose_flag_for_new
from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.client.enrolment import keep, new_name
from strongroom.cluster.client.output import say, tell, waiting_for, warn
from strongroom.cluster.protocol import lifetimes
from strongroom.cluster.protocol.api import admin as api
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.secret_bytes import SecretBytes

_EPILOG = """\
The unlock key unlocks every manager after a start. It is shown or written only once, and the
cluster does not store it. Never write it to a manager's disk, where a deleted file stays readable.
"""


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom init`."""
    parser.epilog = _EPILOG
    add_engine(parser)
    parser.add_argument(
        "--trust-domain",
        default="strongroom.internal",
        metavar="NAME",
        help="the cluster's name in every certificate (default: strongroom.internal)",
    )
    parser.add_argument(
        "--operator",
        default="admin",
        metavar="NAME",
        help="your name as the first operator (default: admin)",
    )
    parser.add_argument(
        "--node-ttl",
        type=duration,
        default=lifetimes.NODE_TTL_S,
        metavar="TIME",
        help="lifetime of a node's certificate; nodes renew it automatically (default: 24h)",
    )
    parser.add_argument(
        "--service-ttl",
        type=duration,
        default=lifetimes.SERVICE_TTL_S,
        metavar="TIME",
        help="lifetime of a service's certificate; agents renew it automatically (default: 1h)",
    )
    parser.add_argument(
        "--unlock-key-file",
        metavar="FILE",
        help="write the unlock key to this new file (0600) instead of the terminal; - is a pipe",
    )
    parser.add_argument(
        "--service-ids",
        metavar="FIRST-LAST",
        help="range for the uids and gids of services (default: 20000-59999)",
    )
    parser.add_argument(
        "--context",
        metavar="NAME",
        help="name of the context (saved address and credentials) to create (default: `default`)",
    )
    add_admin_socket(parser)
    parser.set_defaults(run=_init)


def _init(args: Namespace) -> int:
    credentials.check_key_output(args.unlock_key_file, "unlock key", "--unlock-key-file")
    with credentials.reserving_pipe(args.unlock_key_file) as show_key:
        return _initialise(args, show_key)


def _initialise(args: Namespace, show_key: Callable[[SecretBytes], None]) -> int:
    printed = args.unlock_key_file == "-"
    if printed:
        args.unlock_key_file = None
    for warning in lifetimes.list_lifetime_warnings(args.node_ttl, args.service_ttl):
        warn(warning)
    files = ContextFiles(read_settings())
    with naming_cluster_first(args.admin_socket):
        name = new_name(files, args.context)
    place = (
        credentials.ReservedFile(args.unlock_key_file) if args.unlock_key_file else nullcontext()
    )
    with naming_cluster_first(args.admin_socket), place as file:
        require_empty(args.admin_socket)  # before a key is generated that would never be used
        unlock_key = _new_unlock_key(args.admin_socket, args.engine)
        if file is not None:
            file.write(unlock_key)
        else:
            if not printed:
                say("Unlock key, shown only now (keep it away from the managers' disks):")
            show_key(unlock_key)
    key_pem = files.pending_key(name)
    try:
        reply = _create_cluster(args, unlock_key, key_pem)
    except ClusterError:
        if args.unlock_key_file:
            warn(
                f"if `strongroom status --admin-socket {args.admin_socket}` still shows the state "
                f"empty, the key in {args.unlock_key_file} is not in use: delete the file before "
                "you try again"
            )
        raise
    context = keep(files, name, reply, key_pem)
    CLUSTER_FLAG.set(choose_flag_for_new(name))
    say(f"cluster {reply['cluster_id']} ({context.trust_domain}) is up on {args.engine}")
    say(f"you are operator {context.operator} ({context.role}); context {context.name} is ready")
    if args.unlock_key_file:
        advice = credentials.advise_moving_key(args.unlock_key_file)
        tell(args, f"the unlock key is in {args.unlock_key_file}: {advice}")
    _advise_to_move_the_key(args, context, reply["join_addresses"])
    return 0


def _advise_to_move_the_key(args: Namespace, context: Context, managers: Sequence[str]) -> None:
    """Warn that the admin's key is on a manager's disk, and print how to replace the key."""
    own = context.operator
    enrol = f"strongroom operator enrol --manager {managers[0]} --token-file NAME.token"
    tell(
        args,
        f"context {context.name} contains your admin key, and anyone who can read this disk can "
        "use it. To replace it with a key on another machine:",
    )
    add = "strongroom operator add NAME --role admin --output NAME.token"
    say(f"  here:       {CLUSTER_FLAG.get().add_to_line(add)}")
    # On that machine, the current context may be another cluster's.
    say(f"  elsewhere:  {enrol} --context NAME && strongroom operator rm {own} --context NAME")


def _new_unlock_key(socket_path: str, engine: str) -> SecretBytes:
    """Ask the manager for a new unlock key; fails if the storage engine is not installed."""
    response = admin_socket.send(socket_path, api.generate_unlock_key(engine=engine))
    return SecretBytes(response["unlock_key"].encode())


def _create_cluster(
    args: Namespace, unlock_key: SecretBytes, key_pem: SecretBytes
) -> api.NewCluster:
    body = api.InitRequest(
        unlock_key=credentials.credential_text(unlock_key, "unlock key"),
        engine=args.engine,
        trust_domain=args.trust_domain,
        operator=args.operator,
        csr=credentials.signing_request(key_pem),
        node_ttl_s=args.node_ttl,
        service_ttl_s=args.service_ttl,
        service_ids=args.service_ids,
    )
    with waiting_for("the manager to create the store"):
        return admin_socket.send(args.admin_socket, api.create_cluster(body=body.without_nulls()))
