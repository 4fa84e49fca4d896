"""Reports an empty local volume that Docker has created in place of one of the agent's volumes.

Docker creates it for `-v NAME:PATH` while it cannot reach the plugin, and from then on no longer
asks the plugin about that name. The agent never removes it: a container may have written to it.
"""

from collections.abc import Iterable
from typing import Final

from strongroom.agent.features.volume_plugin.engine import ONE_OFF_LABEL, ListedContainer
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.cluster.protocol.wire import BlockedContainer

_SERVICE_LABEL: Final = "com.docker.compose.service"
_LONGEST_COMMANDS: Final = 250
"""The most characters of repair commands in a reason.

Managers store 400 characters of a reason, and a truncated name may be another volume's.
"""


def describe_replaced(volume: Volume, listed: Iterable[ListedContainer]) -> list[BlockedContainer]:
    """Return a report with repair commands for each container of a replaced volume.

    Without containers, there is one report for the volume itself.
    """
    users = [
        container
        for container in listed
        if any(mount.name == volume.name for mount in container.mounts or ())
    ]
    commands = []
    if services := sorted(set(filter(None, map(_get_compose_service, users)))):
        commands.append(f"`docker compose rm -sf {' '.join(services)}`")
    if others := [user.name for user in users if not _get_compose_service(user)]:
        commands.append(f"`docker rm -f {' '.join(others)}`")
    repair = ", ".join((*commands, f"`docker volume rm {volume.name}`", "`docker compose up -d`"))
    if len(repair) > _LONGEST_COMMANDS:
        repair = "the commands in docs/how-to/compose.md#errors"
    reason = (
        "Docker has replaced its volume with a local one that has no secrets; in the project's"
        f" directory on the node, run {repair}"
    )
    names = [user.name for user in users] or [""]
    return [BlockedContainer(name, volume.name, volume.service, reason) for name in names]


def _get_compose_service(container: ListedContainer) -> str:
    """Return the name by which `docker compose rm` removes a container, or ""."""
    labels = container.labels or {}
    # An image that compose has built gives the service's label to any container.
    return labels.get(_SERVICE_LABEL, "") if labels.get(ONE_OFF_LABEL) == "False" else ""
