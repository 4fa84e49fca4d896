"""Finds the nodes that still hold secret versions which are missing from a restored backup."""

from strongroom.cluster.client.retained_files import find_holders
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.protocol.api.lost import list_lost_versions


def fetch_holders(
    client: PageClient, *, secret: str = "", service: str = "", node: str = ""
) -> dict[str, set[str]]:
    """Return the names of the nodes that hold lost versions, keyed by secret.

    `secret`, `service` and `node` are optional filters. The result is empty if the operator is not
    allowed to see this information.
    """
    listed = client.send_optional(list_lost_versions()) if client.sees_all else None
    return find_holders(listed, secret=secret, service=service, node=node) if listed else {}
