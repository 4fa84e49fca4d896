"""The view of the live picture: managers, nodes and services as they are, or as they were last."""

import socket
from collections.abc import Mapping
from typing import Final

from strongroom.cluster.protocol.api.managers import Manager, list_managers
from strongroom.cluster.protocol.api.topology import Topology, show_topology
from strongroom.cluster.protocol.errors import NotFound, Unavailable
from strongroom.cluster.ui import drawing
from strongroom.cluster.ui.client import PageClient
from strongroom.cluster.ui.commands import Commands

CONNECT_S: Final = 0.5
KEPT: Final = "picture"


def picture(
    client: PageClient, _commands: Commands, _query: Mapping[str, str]
) -> dict[str, object]:
    """Return the live picture of managers, nodes and services, and the same as text.

    While no manager can answer, it shows the nodes as they were last: they keep their secrets then.
    """
    is_old = False
    try:
        managers, topology = client.send(list_managers())["managers"], _topology(client)
        client.kept[KEPT] = (managers, topology, client.now())
    except Unavailable:
        if KEPT not in client.kept:
            raise
        is_old = True
        managers, topology, _ = client.kept[KEPT]
        managers = list(client.each(_alone, managers))
        topology = _unconnected(topology)
    return {
        "is_old": is_old,
        "seen_at": client.kept[KEPT][2].strftime("%H:%M"),
        "picture": drawing.picture(managers, topology),
        "managers": managers,
        "topology": topology,
        "away": drawing.away,
    }


def _topology(client: PageClient) -> Topology:
    try:
        return client.send(show_topology())
    except NotFound:
        raise NotFound(
            "the managers run an older release, which has no picture: use `strongroom node ls`"
        ) from None


def _alone(manager: Manager) -> Manager:
    """Return the state of a manager while none can answer for the cluster.

    A locked manager does not listen, so it looks like one that is down.
    """
    host, _, port = manager["api_address"].rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_S).close()
    except (OSError, ValueError):
        return {**manager, "state": "down or locked", "leader": False}
    return {**manager, "state": "waits for others", "leader": False}


def _unconnected(topology: Topology) -> Topology:
    """Return what was known of the nodes, without their connections to managers."""
    if topology.get("groups") is not None:
        return topology
    return {**topology, "nodes": [{**one, "manager": None} for one in topology["nodes"]]}
