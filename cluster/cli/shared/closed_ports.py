"""Recognises the installation that `strongroom setup` creates for one machine.

Its manager listens only on loopback, so another machine's attempt to join is simply refused. The
commands that invite a machine therefore say how to open the ports. The advertised address alone
does not identify such an installation: `strongroom dev` and the lab advertise loopback too.
"""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from strongroom.cluster.client.output import warn
from strongroom.cluster.protocol.addresses import is_loopback
from strongroom.cluster.protocol.api.status import read_status
from strongroom.cluster.protocol.dev_paths import get_default_path
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.fallback_addresses import MANAGER_PATHS, has_manager_settings

if TYPE_CHECKING:
    from strongroom.cluster.client.connection import Connection
    from strongroom.cluster.config import Config


def load_closed_settings() -> Config | None:
    """Return the installed manager's settings if it listens only on loopback, and else None."""
    if not has_manager_settings():
        return None
    from strongroom.cluster import config

    with suppress(ClusterError, OSError):  # the caller may have no right to read the file
        settings = config.load(Path(get_default_path(MANAGER_PATHS[0])), {})
        hosts = settings.advertise, settings.api_listen.host, settings.join_listen.host
        if all(map(is_loopback, hosts)):
            return settings
    return None


def warn_if_closed(connection: Connection) -> None:
    """Say how to open the ports, if `connection` leads to a manager that `setup` left closed."""
    settings = load_closed_settings()
    if settings is None:
        return
    with suppress(ClusterError, TimeoutError):  # the command has succeeded already
        managers = connection.send(read_status())["managers"]
        if any(manager.get("join_address") == settings.join_address for manager in managers):
            warn(
                "no other machine can reach this cluster, which listens only on loopback; to open "
                "it, run `sudo strongroom setup --advertise HOST` with this machine's address"
            )
