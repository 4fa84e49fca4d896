"""Lets a command that depends on this release's managers refuse at older ones.

During an upgrade, a machine's command can be newer than the managers that serve. Most commands work
with those. One that does not must find out before it changes anything.
"""

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.protocol.api.status import read_status
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT


def require_upgraded_managers(connection: Connection) -> None:
    """Raise Conflict if the managers that serve run an earlier release.

    Asking one of them is enough: once the store has this release's format, no older one serves.
    """
    status = connection.send(read_status())
    if status["format"] < NEWEST_FORMAT:
        raise Conflict(
            f"manager {status['manager']} runs an earlier release; upgrade every manager, then run "
            "this command again (docs/how-to/upgrade.md)"
        )
