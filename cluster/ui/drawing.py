"""Places the boxes and lines of the live picture. Pure: responses in, coordinates out.

Up to a dozen nodes stand around the managers, each with its services. Of more, each manager has a
group of small squares, one for each node that is connected to it.

The type is large, because the picture is for a projector: sizes are those of a picture that is 1600
units wide.
"""

from collections.abc import Mapping, Sequence
from math import ceil, sqrt
from typing import Final, NamedTuple

from strongroom.cluster.protocol.api import managers as api
from strongroom.cluster.protocol.api.topology import (
    NodeGroup,
    PlacedService,
    SentVersion,
    Topology,
    TopologyNode,
)

WIDTH: Final = 1600
EDGE: Final = 6
"""Free at the border, so that thick outlines are not cut."""
GAP: Final = 32
CABLES: Final = 96
"""Height of the space for the lines between managers and nodes."""
ONE_ROW: Final = 4
"""Up to so many nodes stand in one row."""
SCALES: Final = {1: 1.0, 2: 1.0, 3: 0.95, 4: 0.8, 5: 0.66, 6: 0.56}
"""Size of a node's content, by the number of nodes side by side."""
NODE_WIDTH: Final = 560
MANAGER_WIDTH: Final = 400
MANAGER_HEIGHT: Final = 116
MOSAIC_HEIGHT: Final = 330
HEADING_HEIGHT: Final = 84
LARGEST_SQUARE: Final = 100
SMALLEST_SQUARE: Final = 2
LETTER: Final = 0.62
BOLD_LETTER: Final = 0.71
"""Width of an average letter of a wide font, as a share of its size."""
NAMES: Final = 7
"""Names of nodes that are cut off, in a large cluster."""
STATES: Final = {"down": "cut off", "evicted": "evicted", "unknown": "never connected"}


class Box(NamedTuple):
    """A rectangle."""

    x: int
    y: int
    width: int
    height: int

    @property
    def middle(self) -> int:
        """The middle from left to right."""
        return self.x + self.width // 2

    @property
    def right(self) -> int:
        """The right edge."""
        return self.x + self.width

    @property
    def bottom(self) -> int:
        """The lower edge."""
        return self.y + self.height


class Words(NamedTuple):
    """A line of text."""

    y: int
    size: int
    text: str


class Secret(NamedTuple):
    """The newest version of a secret that was sent for a service."""

    title: Words
    version: SentVersion
    route: str
    """An SVG path from the manager that sent it to the node; "" without that manager."""


class Service(NamedTuple):
    """A service on a node."""

    box: Box
    title: Words
    secrets: Sequence[Secret]
    more: Words | None


class Node(NamedTuple):
    """A node with its services."""

    box: Box
    title: Words
    node: TopologyNode
    state: Words | None
    """None: it is connected."""
    services: Sequence[Service]
    more: Words | None
    cable: str
    """An SVG path from the manager that it is connected to, or ""."""


class Manager(NamedTuple):
    """A manager."""

    box: Box
    title: Words
    manager: api.Manager


class Group(NamedTuple):
    """The nodes that are connected to one manager, or to none."""

    box: Box
    group: NodeGroup
    squares: Mapping[str, str]
    """For each state of the nodes an SVG path with a square for each of them."""
    cable: str
    names: Sequence[Words] = ()
    is_lost: bool = False


class Picture(NamedTuple):
    """Everything that is drawn."""

    height: int
    managers: Sequence[Manager]
    nodes: Sequence[Node] = ()
    groups: Sequence[Group] = ()


def picture(managers: Sequence[api.Manager], topology: Topology) -> Picture:
    """Return the picture of a cluster."""
    if topology.get("groups") is not None:
        return _of_groups(managers, topology)
    return _of_nodes(managers, topology["nodes"])


def away(node: TopologyNode) -> str:
    """Return why a node is not connected, and since when; "" if it is."""
    state = node["state"]
    if state == "ready":
        return ""
    since = node.get("since")
    if since is None or state == "unknown":
        return STATES.get(state, state)
    return f"{STATES.get(state, state)} {'at' if state == 'evicted' else 'since'} {since[11:16]}"


# --- up to a dozen nodes --------------------------------------------------------------------------


def _of_nodes(managers: Sequence[api.Manager], nodes: Sequence[TopologyNode]) -> Picture:
    above = nodes[: ceil(len(nodes) / 2)] if len(nodes) > ONE_ROW else []
    below = nodes[len(above) :]
    columns = max(len(above), len(below), 1)
    scale = SCALES.get(columns, min(SCALES.values()))
    top = max((_height(one, scale) for one in above), default=0)
    level = EDGE + (top + CABLES if above else 0)
    under = level + MANAGER_HEIGHT + CABLES
    bottom = max((_height(one, scale) for one in below), default=0)
    width = _columns(columns, 0, 0, NODE_WIDTH)[0].width
    widest = max(columns * (width + GAP), len(managers) * (MANAGER_WIDTH + GAP))
    placed = _managers(managers, _spread(len(managers), level, min(widest, WIDTH - 2 * EDGE + GAP)))
    boxes = {one.manager["name"]: one.box for one in placed if one.manager["state"] == "ready"}
    drawn = [
        _node(node, place, scale, boxes)
        for row, y, height in ((above, EDGE, top), (below, under, bottom))
        for node, place in zip(row, _columns(len(row), y, height, width), strict=True)
    ]
    return Picture(under + bottom + EDGE, placed, drawn)


def _managers(managers: Sequence[api.Manager], boxes: Sequence[Box]) -> list[Manager]:
    return [
        Manager(box, Words(box.y + 52, 40, shortened(one["name"], box.width - 100, 40)), one)
        for one, box in zip(managers, boxes, strict=True)
    ]


def _columns(count: int, y: int, height: int, widest: int) -> list[Box]:
    """Return equal boxes side by side, in the middle of the picture."""
    if not count:
        return []
    width = min(widest, (WIDTH - 2 * EDGE - (count - 1) * GAP) // count)
    left = (WIDTH - count * width - (count - 1) * GAP) // 2
    return [Box(left + at * (width + GAP), y, width, height) for at in range(count)]


def _spread(count: int, y: int, over: int) -> list[Box]:
    """Return the managers' boxes, each in the middle of its share of a width."""
    share = over // max(1, count)
    width = min(MANAGER_WIDTH, share - GAP)
    left = (WIDTH - over + share - width) // 2
    return [Box(left + at * share, y, width, MANAGER_HEIGHT) for at in range(count)]


def _height(node: TopologyNode, scale: float) -> int:
    """Return how high a node's content is."""
    return _node(node, Box(0, 0, NODE_WIDTH, 0), scale, {}).box.height


def _node(node: TopologyNode, place: Box, scale: float, managers: Mapping[str, Box]) -> Node:
    """Return a node; its box is as high as `place`, or as its content."""
    pad = round(18 * scale)
    inner = place.width - 2 * pad
    y = place.y + round(74 * scale)
    state = None
    if away(node):
        state = Words(y + round(24 * scale), round(32 * scale), away(node))
        y += round(46 * scale)
    services = []
    for one in node["services"]:
        services.append(_service(one, Box(place.x + pad, y, inner, 0), scale, managers, place))
        y = services[-1].box.bottom + pad
    more = None
    if node.get("more", 0) or not services:
        label = f"{node.get('more')} more services" if services else "no service"
        more = Words(y + round(24 * scale), round(30 * scale), label)
        y += round(46 * scale)
    size = round(42 * scale)
    return Node(
        place._replace(height=max(place.height, y - place.y)),
        Words(place.y + round(52 * scale), size, shortened(node["name"], inner, size)),
        node,
        state,
        services,
        more,
        _path(managers.get(str(node.get("manager"))), place),
    )


def _service(
    service: PlacedService, place: Box, scale: float, managers: Mapping[str, Box], node: Box
) -> Service:
    size, line = round(32 * scale), round(46 * scale)
    y = place.y + line
    title = Words(
        y - round(10 * scale), size, shortened(service["name"], place.width - line // 2, size)
    )
    secrets = []
    for one in service["secrets"]:
        y += line
        name = shortened(one["name"], place.width - round(130 * scale), size, LETTER)
        route = _path(managers.get(str(one.get("sent_by"))), node)
        secrets.append(Secret(Words(y - round(12 * scale), size, name), one, route))
    more = None
    if service.get("more", 0):
        y += line
        more = Words(y - round(12 * scale), size, f"{service.get('more')} more secrets")
    return Service(place._replace(height=y + round(8 * scale) - place.y), title, secrets, more)


def _path(manager: Box | None, node: Box) -> str:
    """Return an SVG path from a manager to a node above or below it."""
    if manager is None:
        return ""
    start, end = (manager.bottom, node.y) if node.y > manager.y else (manager.y, node.bottom)
    left, right, half = manager.middle, node.middle, (start + end) // 2
    return f"M{left} {start}C{left} {half} {right} {half} {right} {end}"


def shortened(name: str, width: int, size: int, letter: float = BOLD_LETTER) -> str:
    """Return what fits of a name."""
    fits = max(2, int(width / (letter * size)))
    return name if len(name) <= fits else f"{name[: fits - 1]}…"


# --- more nodes -----------------------------------------------------------------------------------


def _of_groups(managers: Sequence[api.Manager], topology: Topology) -> Picture:
    groups = {str(one.get("manager")): one for one in topology["groups"]}
    lost = topology.get("away_found", 0)
    height = HEADING_HEIGHT + MOSAIC_HEIGHT
    under = EDGE + MANAGER_HEIGHT + CABLES
    columns = _columns(len(managers) + bool(lost), under, height, NODE_WIDTH)
    over = [box._replace(y=EDGE, height=MANAGER_HEIGHT) for box in columns[: len(managers)]]
    placed = _managers(managers, over)
    drawn = []
    for manager, box in zip(placed, columns, strict=False):
        group = groups.get(manager.manager["name"], _idle_group(0))
        reached, wanted = group.get("reached", 0), group.get("wanted", 0)
        counts = {
            "reached": reached,
            "wanted": wanted - reached,
            "idle": group.get("nodes", 0) - wanted,
        }
        drawn.append(Group(box, group, _squares(box, counts), _path(manager.box, box)))
    if lost:
        drawn.append(_lost(columns[-1], lost, topology["away"]))
    return Picture(under + height + EDGE, placed, groups=drawn)


def _lost(box: Box, found: int, names: Sequence[str]) -> Group:
    """Return the group of the nodes without a connection, with some of their names."""
    size, line = 32, 44
    visible = [shortened(name, box.width - GAP, size, LETTER) for name in names[:NAMES]]
    if found > len(visible):
        visible[NAMES - 1 :] = [f"{found - NAMES + 1} more"]
    first = box.y + HEADING_HEIGHT + size
    lines = [Words(first + at * line, size, name) for at, name in enumerate(visible)]
    return Group(box, _idle_group(found), {}, "", lines, is_lost=True)


def _idle_group(nodes: int) -> NodeGroup:
    return {"manager": None, "nodes": nodes, "wanted": 0, "reached": 0}


def _squares(box: Box, counts: Mapping[str, int]) -> dict[str, str]:
    """Return a path for each state; all squares together fill the box, row by row."""
    width, height = box.width - 2 * GAP, MOSAIC_HEIGHT - GAP
    total = max(1, sum(counts.values()))
    side = min(LARGEST_SQUARE, max(SMALLEST_SQUARE, int(sqrt(width * height / total))))
    while side > SMALLEST_SQUARE and (width // side) * (height // side) < total:
        side -= 1
    in_row = width // side
    left = box.x + (box.width - in_row * side) // 2
    paths, at = {}, 0
    for state, count in counts.items():
        paths[state] = "".join(
            f"M{left + one % in_row * side} {box.y + HEADING_HEIGHT + one // in_row * side}"
            f"h{side * 0.8:g}v{side * 0.8:g}h-{side * 0.8:g}z"
            for one in range(at, at + count)
        )
        at += count
    return paths
