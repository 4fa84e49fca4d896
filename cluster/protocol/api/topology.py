"""The cluster as a picture: which node is connected to which manager, and what was sent to it."""

from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import operation


class SentVersion(TypedDict):
    """The newest version of a secret or config that was sent for a service."""

    name: str
    config: bool
    version: int
    sent_at: str
    sent_by: str | None
    confirmed: bool


class PlacedService(TypedDict):
    """A service on a node."""

    name: str
    secrets: list[SentVersion]
    more: int
    """The number of further secrets and configs."""


class TopologyNode(TypedDict):
    """A node with some of its services."""

    name: str
    state: str
    since: str | None
    manager: str | None
    services: list[PlacedService]
    more: int
    """The number of further services."""


class NodeGroup(TypedDict):
    """The nodes that are connected to one manager."""

    manager: str | None
    nodes: int
    wanted: int
    """Of them, those that the newest change is for."""
    reached: int


class NewestChange(TypedDict):
    """The secret version that was added last, with the number of its nodes."""

    secret: str
    version: int | None
    wanted: int
    reached: int


class Topology(TypedDict):
    """The nodes one by one; of a large cluster, `groups` and the fields after it instead."""

    found: int
    nodes: list[TopologyNode]
    groups: NotRequired[list[NodeGroup]]
    away: NotRequired[list[str]]
    """Some names of the nodes without a connection."""
    away_found: NotRequired[int]
    change: NotRequired[NewestChange | None]


@operation("GET", "/v1/topology")
def show_topology() -> Topology:
    """Show which node is connected to which manager. Each has the newest version of every secret
    that was sent there; of more than 12 nodes, show groups of them."""
