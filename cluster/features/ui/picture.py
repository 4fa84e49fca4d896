"""The view of the live picture: managers, nodes and services as they are, or as they were last."""

import socket
from collections.abc import Mapping, Sequence
from typing import Final

from strongroom.cluster.features.ui import drawing
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.drawing import Manager
from strongroom.cluster.protocol.api.managers import list_managers
from strongroom.cluster.protocol.api.topology import Topology, show_topology
from strongroom.cluster.protocol.errors import NotFound, Unavailable

CONNECT_S: Final = 0.5
KEPT: Final = "picture"
SERVICES: Final = 40
"""The most services of each node."""
_NOTHING_KNOWN: Final[Topology] = {"found": 0, "nodes": []}


def picture(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return the live picture; `secret` in the query is highlighted.

    With `not_given` in the query, it also shows the secrets that each node did not receive.
    While no manager can answer, it shows the nodes as they were last: they keep their secrets then.
    """
    chosen = query.get("secret", "").strip()
    not_given = bool(query.get("not_given"))
    seen_at, is_answered = "", True
    managers: list[Manager] = []
    try:
        managers = [
            Manager(one["name"], one["api_address"], one["state"], one["leader"])
            for one in client.send(list_managers())["managers"]
        ]
        topology = _topology(client, chosen, not_given=not_given)
        client.kept[KEPT] = (managers, topology, client.now())
    except Unavailable:
        is_answered = False
        if KEPT in client.kept:
            known, topology, at = client.kept[KEPT]
            topology, seen_at = _unconnected(topology), at.strftime("%H:%M")
        else:
            known, topology = _of_context(client.managers), _NOTHING_KNOWN
        # A manager without a majority lists the managers, but not the nodes.
        managers = managers or list(client.each(_alone, known))
    drawn = drawing.picture(managers, topology, chosen, is_answered=is_answered)
    return {
        "picture": drawn,
        "is_outage": drawn.quorum.is_lost or not is_answered,
        "topology": topology,
        "chosen": chosen,
        "shows_not_given": not_given,
        "is_answered": is_answered,
        "seen_at": seen_at,
    }


def _topology(client: PageClient, chosen: str, *, not_given: bool) -> Topology:
    try:
        return client.send(show_topology(services=SERVICES, secret=chosen, not_given=not_given))
    except NotFound:
        raise NotFound(
            "the managers run an older release, which has no picture: use `strongroom node ls`"
        ) from None


def _of_context(endpoints: Sequence[str]) -> list[Manager]:
    """Return the managers before any has answered: only their addresses are known."""
    return [Manager(endpoint, endpoint, drawing.LOCKED) for endpoint in endpoints]


def _alone(manager: Manager) -> Manager:
    """Return the state of a manager while none can answer for the cluster.

    A locked manager does not listen, so it looks like one that is down.
    """
    host, _, port = manager.address.rpartition(":")
    state = drawing.ALONE
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_S).close()
    except (OSError, ValueError):
        state = drawing.LOCKED
    return manager._replace(state=state, is_leader=False)


def _unconnected(topology: Topology) -> Topology:
    """Return what was known of the nodes, without their connections to managers."""
    known: Topology = {**topology, "nodes": [{**one, "manager": None} for one in topology["nodes"]]}
    known.pop("chosen", None)  # it may be of another secret
    # Managers that this page cannot reach may deliver meanwhile.
    known.pop("not_given", None)
    for node in known["nodes"]:
        node.pop("not_given", None)
    return known
