"""Finds the nodes that retain files which a restored store lacks. No receipt shows these files."""

from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.protocol.api.lost import list_lost_versions


def fetch_holders(
    client: PageClient, *, secret: str = "", service: str = "", node: str = ""
) -> list[str]:
    """Return the names of the nodes whose lost files match; none if the role may not see them.

    `secret`: a name or an id.
    """
    listed = client.send_optional(list_lost_versions()) if client.sees_all else None
    return sorted(
        {
            held["node"]
            for row in (listed["lost"] if listed else [])
            if secret in {"", row.get("secret"), row.get("secret_id")}
            for held in row.get("held", [])
            if node in {"", held["node"]} and service in {"", *held.get("services", [])}
        }
    )
