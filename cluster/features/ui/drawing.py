"""Computes the layout of the web UI's live cluster diagram. This module does no I/O.

In a cluster of up to 12 nodes, each node is a card that lists its services. The cards are placed
above and below the managers, with failing nodes first. In a larger cluster, each manager gets a
grid with one small square per connected node.

The browser positions the cards, so long names wrap instead of being truncated. `picture.css`
chooses the font size from `Picture.columns` and `Picture.lines`, so that the diagram fills the
screen.
"""

from collections.abc import Mapping, Sequence
from math import ceil, sqrt
from typing import Final, NamedTuple

from strongroom.cluster.protocol.api.topology import (
    FailingTask,
    NodeGroup,
    NotGiven,
    PlacedService,
    SentVersion,
    Topology,
    TopologyNode,
)

READY: Final = "ready"
LOCKED: Final = "down or locked"
ALONE: Final = "waits for others"
MOST_COLUMNS: Final = 4
LINES: Final = (6, 8, 10, 13, 16, 20, 26)
"""The possible heights of the cluster diagram, in lines of text.

The actual height is rounded up to one of these, because the CSS has a font size for each. A taller
diagram gets a smaller font. The tallest fills a 1080-pixel screen.
"""
HEADING_LINES: Final = 2
NOT_GIVEN_LINES: Final = 3
LONG_NAME: Final = 22
"""If any name has more characters than this, the diagram uses a smaller font.

That keeps most names on one line.
"""
MOSAIC_SHAPE: Final = 1.5
"""The width-to-height ratio of each grid of nodes in the diagram of a large cluster."""
FEWEST_IN_ROW: Final = 6
_AWAY: Final = {
    "down": "cut off",
    "evicted": "evicted",
    "removed": "removed",
    "unresponsive": "unresponsive",
    "unknown": "not connected yet",
}


class Manager(NamedTuple):
    """A manager as shown in the cluster diagram."""

    name: str
    address: str
    state: str
    is_leader: bool = False


class Quorum(NamedTuple):
    """The number of managers that are running, and the total number of voting managers."""

    up: int
    voters: int

    @property
    def needed(self) -> int:
        """The number of managers that form a majority."""
        return self.voters // 2 + 1

    @property
    def is_lost(self) -> bool:
        """Whether fewer than a majority of the managers are running."""
        return self.up < self.needed


class Service(NamedTuple):
    """A service as shown on a node's card in the cluster diagram."""

    name: str
    error: str
    secrets: Sequence[SentVersion]
    more: int
    chosen: SentVersion | None
    """This service's version of the secret that the user has highlighted, if any."""

    @property
    def notable(self) -> SentVersion | None:
        """The secret version to display if the diagram has room for only one per service.

        The secret that the user highlighted comes first. The second choice is a version that is
        still being delivered. None means that the service has neither.
        """
        return self.chosen or next((sent for sent in self.secrets if not sent["confirmed"]), None)


class Node(NamedTuple):
    """A node with its services."""

    name: str
    manager: str | None
    away: str
    """Why and since when the node is disconnected, or "" if the node is connected."""
    services: Sequence[Service]
    more: int
    not_given: NotGiven | None

    @property
    def failing(self) -> int:
        """The number of failing services on this node."""
        return sum(bool(service.error) for service in self.services)

    @property
    def has_chosen(self) -> bool:
        """Whether this node has the secret that the user has highlighted in the diagram."""
        return any(service.chosen for service in self.services)


class Group(NamedTuple):
    """A grid of squares, one for each node that is connected to a particular manager."""

    group: NodeGroup
    width: int
    height: int
    squares: Mapping[str, str]
    """The SVG paths that draw each node as a square, with one path per delivery state.

    The state says whether a node has received the latest secret change. Nodes that do not need the
    change have a state of their own.
    """


class Picture(NamedTuple):
    """All the data that is needed to render the cluster diagram."""

    managers: Sequence[Manager]
    quorum: Quorum
    away: Sequence[str]
    """Names of nodes without a connection."""
    away_found: int
    failing: Sequence[FailingTask]
    failing_found: int
    columns: int
    lines: int
    above: Sequence[Node] = ()
    below: Sequence[Node] = ()
    is_compact: bool = False
    """Whether the diagram saves space by not listing each service's secrets."""
    groups: Sequence[Group] = ()

    @property
    def has_long_names(self) -> bool:
        """Whether a node, service or secret has a long name."""
        nodes = (*self.above, *self.below)
        names = [node.name for node in nodes] + [s.name for node in nodes for s in node.services]
        return any(len(name) > LONG_NAME for name in (*names, *self.secret_names))

    @property
    def secret_names(self) -> list[str]:
        """The names of the secrets in the picture, which the user can choose to highlight."""
        services = (service for node in (*self.above, *self.below) for service in node.services)
        return sorted(
            {v["name"] for service in services for v in service.secrets if not v["config"]}
        )


def picture(
    managers: Sequence[Manager], topology: Topology, chosen: str = "", *, has_response: bool = True
) -> Picture:
    """Lay out the cluster diagram for `managers` and the nodes in `topology`.

    `chosen` is the name of the secret to highlight. `has_response` is False if the cluster did not
    respond; no manager is then drawn as ready or as the leader.
    """
    voters = [manager for manager in managers if manager.state != "joining"]
    quorum = Quorum(sum(voter.state != LOCKED for voter in voters), len(voters))
    if quorum.is_lost or not has_response:
        # A manager without a majority still calls itself ready.
        managers = [
            manager._replace(
                state=ALONE if manager.state == READY else manager.state, is_leader=False
            )
            for manager in managers
        ]
    if topology.get("groups") is not None:
        return _draw_groups(managers, quorum, topology)
    return _draw_nodes(managers, quorum, [_node(node, chosen) for node in topology["nodes"]])


# --- up to a dozen nodes --------------------------------------------------------------------------


def _draw_nodes(managers: Sequence[Manager], quorum: Quorum, nodes: list[Node]) -> Picture:
    nodes.sort(key=lambda node: (not node.away, not node.failing))
    is_one_row = len(nodes) < MOST_COLUMNS
    columns = max(len(nodes), 1) if is_one_row else min(ceil(len(nodes) / 2), MOST_COLUMNS)
    rows = [nodes[at : at + columns] for at in range(0, len(nodes), columns)]
    is_compact = _height(rows, is_compact=False) > LINES[-1]
    height = _height(rows, is_compact=is_compact)
    away = [node.name for node in nodes if node.away]
    failing: list[FailingTask] = [
        {"service": service.name, "node": node.name, "error": service.error}
        for node in nodes
        for service in node.services
        if service.error
    ]
    above = [] if is_one_row else rows[0]
    return Picture(
        managers,
        quorum,
        away,
        len(away),
        failing,
        len(failing),
        columns,
        next((lines for lines in LINES if lines >= height), LINES[-1]),
        above,
        nodes[len(above) :],
        is_compact,
    )


def _node(node: TopologyNode, chosen: str) -> Node:
    services = [_service(service, chosen) for service in node["services"]]
    return Node(
        node["name"],
        node.get("manager"),
        _describe_absence(node),
        services,
        node.get("more", 0),
        node.get("not_given"),
    )


def _service(service: PlacedService, chosen: str) -> Service:
    secrets = service["secrets"]
    found = next((sent for sent in secrets if sent["name"] == chosen and not sent["config"]), None)
    return Service(service["name"], service.get("error", ""), secrets, service["more"], found)


def _describe_absence(node: TopologyNode) -> str:
    state, since = node["state"], node.get("since")
    if state == READY:
        return ""
    if since is None or state == "unknown":
        return _AWAY.get(state, state)
    word = "at" if state in {"evicted", "removed"} else "since"
    return f"{_AWAY.get(state, state)} {word} {since[11:16]}"


def _height(rows: Sequence[Sequence[Node]], *, is_compact: bool) -> int:
    """Return the height of `rows` of node cards, in text lines.

    Each row is as high as its tallest card.
    """

    def of_service(service: Service) -> int:
        return (
            1
            + bool(service.error)
            + (0 if is_compact else len(service.secrets) + bool(service.more))
        )

    def of_node(node: Node) -> int:
        services = max(sum(map(of_service, node.services)) + bool(node.more), 1)
        return HEADING_LINES + services + (NOT_GIVEN_LINES if node.not_given else 0)

    return sum(max(map(of_node, row)) for row in rows)


# --- more nodes -----------------------------------------------------------------------------------


def _draw_groups(managers: Sequence[Manager], quorum: Quorum, topology: Topology) -> Picture:
    by_manager = {group.get("manager"): group for group in topology["groups"]}
    groups = [
        by_manager.get(
            manager.name, {"manager": manager.name, "nodes": 0, "wanted": 0, "reached": 0}
        )
        for manager in managers
    ]
    # The same grid for all, so that the sizes of the groups can be compared.
    most = max((group["nodes"] for group in groups), default=0)
    width = max(ceil(sqrt(most * MOSAIC_SHAPE)), FEWEST_IN_ROW)
    height = max(ceil(most / width), 1)
    return Picture(
        managers,
        quorum,
        topology["away"],
        topology["away_found"],
        topology.get("failing", []),
        topology.get("failing_found", 0),
        min(max(len(managers), 1), MOST_COLUMNS + 1),
        LINES[3],
        groups=[Group(group, width, height, _squares(group, width)) for group in groups],
    )


def _squares(group: NodeGroup, width: int) -> dict[str, str]:
    """Return one SVG path per delivery state, drawing each node of `group` as a square.

    The squares fill a grid of `width` columns, row by row.
    """
    reached, wanted = group["reached"], group["wanted"]
    ranges = {
        "reached": range(reached),
        "wanted": range(reached, wanted),
        "idle": range(wanted, group["nodes"]),
    }
    return {
        state: "".join(f"M{index % width} {index // width}h.8v.8h-.8z" for index in places)
        for state, places in ranges.items()
    }
