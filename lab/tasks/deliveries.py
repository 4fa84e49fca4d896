"""Tracks which secret values each service and node has received during an exercise.

Each service and each node has a `Recipient`, which collects copies of those values. The module
`copying_agent` makes the copies.
"""

from contextlib import suppress
from pathlib import Path

from strongroom.lab.machine.layout import Layout
from strongroom.lab.tasks.recipient import Recipient, list_recipients

_SERVICE = "the service "


def to_service(name: str) -> Recipient:
    """Return the record of the values delivered to the service called `name`, on any node."""
    return Recipient(f"{_SERVICE}{name}")


def to_node(name: str) -> Recipient:
    """Return the record of the values delivered to the node called `name`, for any service."""
    return Recipient(name)


def to_other_services(layout: Layout, owner: str) -> list[Recipient]:
    """Return the `Recipient` of every service except `owner`, including removed services."""
    services = (found for found in list_recipients(layout) if found.name.startswith(_SERVICE))
    return [service for service in services if service != to_service(owner)]


def read_values(mount: Path) -> list[bytes]:
    """Return the contents of the secret files in `mount`, stripped of surrounding whitespace."""
    values = []
    for file in mount.glob("[!.]*"):
        with suppress(OSError):  # the file is being removed
            values.append(file.read_bytes().strip())
    return [value for value in values if value]
