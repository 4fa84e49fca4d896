"""Asks for a new backup after a command has changed keys or authorities."""

from argparse import Namespace
from contextlib import suppress

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.output import warn
from strongroom.cluster.protocol.api import managers as api
from strongroom.cluster.protocol.errors import ClusterError


def ask_for_backup(args: Namespace, connection: Connection, *, is_finished: bool = True) -> None:
    """Remind the operator to create a backup, because the cluster's keys have changed.

    Pass `is_finished=False` if the change is still in progress, as it is after `--detach`.
    """
    if args.format == "json" or args.quiet:
        return
    due = "a backup is due now" if is_finished else "a backup is due when this has finished"
    scheduled = [
        str(manager.get("name"))
        for manager in fetch_ready_managers(connection)
        if (backup := manager.get("backup")) is not None and not backup.get("error")
    ]
    if scheduled:
        warn(
            f"{due}, because no backup has the new keys; the schedule of "
            f"{', '.join(scheduled)} creates it: see `strongroom status`"
        )
    else:
        warn(f"{due}, because no backup has the new keys: run `strongroom backup create DIRECTORY`")


def fetch_ready_managers(connection: Connection) -> list[api.Manager]:
    """Fetch the managers that are running and unlocked; return [] if the request fails."""
    with suppress(ClusterError, TimeoutError):
        managers = connection.send(api.list_managers())["managers"]
        return [manager for manager in managers if manager.get("state") == "ready"]
    return []
