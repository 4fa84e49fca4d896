"""Reports an empty local volume that Docker has created in place of one of the agent's volumes.

This happens when a container is created with `-v NAME:PATH` while Docker cannot reach the plugin.
From then on, Docker no longer asks the plugin for the volume NAME. The agent never removes the
local volume, because a container may have written data there.
"""

from collections.abc import Iterable
from typing import Final

from strongroom.agent.features.volume_plugin.engine import ONE_OFF_LABEL, ListedContainer
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.cluster.protocol.wire import BlockedContainer

_SERVICE_LABEL: Final = "com.docker.compose.service"
_LONGEST_COMMANDS: Final = 250
"""The maximum length of the repair commands that are suggested in an error message.

Managers truncate the message to 400 characters, and a truncated `docker volume rm NAME` could
remove the wrong volume.
"""


def describe_replaced(volume: Volume, listed: Iterable[ListedContainer]) -> list[BlockedContainer]:
    """Return error reports for `volume`, which Docker has replaced with an empty local volume.

    Each container in `listed` that uses the volume gets a report with repair instructions. An
    unused volume still gets one report.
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
    """Return the container's Compose service name, for use with `docker compose rm`.

    The result is empty for a one-off container, or a container that Compose did not create.
    """
    labels = container.labels or {}
    # An image that compose has built gives the service's label to any container.
    return labels.get(_SERVICE_LABEL, "") if labels.get(ONE_OFF_LABEL) == "False" else ""
