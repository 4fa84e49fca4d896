"""The services and nodes of a task as recipients. `copying_agent` gives them their copies."""

from contextlib import suppress
from pathlib import Path

from strongroom.lab.machine.layout import Layout
from strongroom.lab.tasks.recipient import Recipient, list_recipients

_SERVICE = "the service "


def to_service(name: str) -> Recipient:
    """Return a service, with all that it ever had on any node."""
    return Recipient(f"{_SERVICE}{name}")


def to_node(name: str) -> Recipient:
    """Return a node, with all that its services ever had."""
    return Recipient(name)


def to_other_services(layout: Layout, owner: str) -> list[Recipient]:
    """Return all services but one, also those that were removed."""
    services = (found for found in list_recipients(layout) if found.name.startswith(_SERVICE))
    return [service for service in services if service != to_service(owner)]


def read_values(mount: Path) -> list[bytes]:
    """Return the values that a mount has now, without the white space around them."""
    values = []
    for file in mount.glob("[!.]*"):
        with suppress(OSError):  # the file is being removed
            values.append(file.read_bytes().strip())
    return [value for value in values if value]
