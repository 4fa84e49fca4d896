"""`strongroom store migrate`: starts the migration and prints its steps."""

from argparse import Namespace

from strongroom.cluster.cli.shared.arguments import Verbs, add_admin_socket
from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.output import say
from strongroom.cluster.protocol.api import admin as api


def add_verbs(verbs: Verbs) -> None:
    """Add `store migrate`."""
    migrate = verbs.add_parser(
        "migrate",
        help="move a single manager's store from SQLite to etcd",
        description="Run it as root on the manager, which serves no requests during the "
        "migration. The migration continues if this command is interrupted. If it "
        "fails before its last step, the store stays on SQLite. Afterwards other "
        "managers may join.",
    )
    migrate.add_argument("--to", choices=("etcd",), required=True, help="the new storage engine")
    add_admin_socket(migrate)
    migrate.set_defaults(run=_migrate)


def _migrate(args: Namespace) -> None:
    request = api.migrate_store(body=api.MigrateRequest(to=args.to))
    for step in admin_socket.steps(args.admin_socket, request):
        say(step)
    say(
        "the store is on etcd; to add managers, start with `strongroom token create --role manager`"
    )
