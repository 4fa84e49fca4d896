"""Finds the files that nodes retain after a restore, until an operator decides about them."""

from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.protocol.api.lost import list_lost_versions


def fetch_holders(
    client: PageClient, *, secret: str = "", service: str = "", node: str = ""
) -> dict[str, set[str]]:
    """Return the nodes with matching files, by secret; nothing if the role may not see them.

    `secret`: a name or an id.
    """
    listed = client.send_optional(list_lost_versions()) if client.sees_all else None
    holders: dict[str, set[str]] = {}
    for row in listed["lost"] if listed else []:
        if secret not in {"", row["secret"], row.get("secret_id")}:
            continue
        for held in row.get("held", []):
            if node in {"", held["node"]} and service in {"", *held.get("services", [])}:
                holders.setdefault(row["secret"], set()).add(held["node"])
    return holders
