"""Lays out the live picture of the cluster as rows of cards. Pure.

Up to a dozen nodes are drawn above and below the managers, each with its services, failing nodes
first. In a larger cluster, each manager gets a grid of small squares, one for each of its nodes.

The browser positions the cards, so names wrap and are never cut. `picture.css` derives the font
size from `columns` and `lines`, so that the picture fills the screen.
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
"""The total heights of the node rows, in lines, for which the CSS has a font size.

The largest fills a screen of 1080 pixels with the smallest font.
"""
HEADING_LINES: Final = 2
NOT_GIVEN_LINES: Final = 3
LONG_NAME: Final = 22
"""The name length above which a smaller font is used, so that few names wrap."""
MOSAIC_SHAPE: Final = 1.5
"""A group of squares is this many times as wide as it is high."""
FEWEST_IN_ROW: Final = 6
_AWAY: Final = {"down": "cut off", "evicted": "evicted", "unknown": "not connected yet"}


class Manager(NamedTuple):
    """A manager."""

    name: str
    address: str
    state: str
    is_leader: bool = False


class Quorum(NamedTuple):
    """How many managers are up, and how many must be."""

    up: int
    voters: int

    @property
    def needed(self) -> int:
        """The majority."""
        return self.voters // 2 + 1

    @property
    def is_lost(self) -> bool:
        """Whether too few are up."""
        return self.up < self.needed


class Service(NamedTuple):
    """A service on a node."""

    name: str
    error: str
    secrets: Sequence[SentVersion]
    more: int
    chosen: SentVersion | None
    """Its version of the highlighted secret."""

    @property
    def notable(self) -> SentVersion | None:
        """The version for the compact view: the highlighted secret's, or an unconfirmed version."""
        return self.chosen or next((sent for sent in self.secrets if not sent["confirmed"]), None)


class Node(NamedTuple):
    """A node with its services."""

    name: str
    manager: str | None
    away: str
    """Why it is not connected, and since when; "" if it is."""
    services: Sequence[Service]
    more: int
    not_given: NotGiven | None

    @property
    def failing(self) -> int:
        """The number of its services that fail."""
        return sum(bool(service.error) for service in self.services)

    @property
    def has_chosen(self) -> bool:
        """Whether it has the highlighted secret."""
        return any(service.chosen for service in self.services)


class Group(NamedTuple):
    """The nodes that are connected to one manager."""

    group: NodeGroup
    width: int
    height: int
    squares: Mapping[str, str]
    """For each state of the nodes an SVG path with a square for each of them."""


class Picture(NamedTuple):
    """Everything that is drawn."""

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
    """Whether each service has one line, without the names of its secrets."""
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
    """Return the picture of a cluster; `chosen`: the name of the secret to highlight."""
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
    return f"{_AWAY.get(state, state)} {'at' if state == 'evicted' else 'since'} {since[11:16]}"


def _height(rows: Sequence[Sequence[Node]], *, is_compact: bool) -> int:
    """Return the total height in lines, counting the tallest node of each row."""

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
    """Return a path for each state; the squares fill a grid of this width, row by row."""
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
