"""The cluster as a picture: which node is connected to which manager, and what was sent to it."""

from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Bounds, operation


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
    error: NotRequired[str]
    """Present if its files, health check or on-change action fail on this node."""


class NotGiven(TypedDict):
    """The secrets of which no delivery is recorded, not even one that was dropped since."""

    names: list[str]
    """A sample of the secrets' names: the requested `secret` first, then others in name order."""
    found: int
    incomplete: bool
    """Whether a restore or recovery may have lost records of deliveries."""


class TopologyNode(TypedDict):
    """A node with some of its services: those that fail, those with `secret`, then by name."""

    name: str
    state: str
    since: str | None
    manager: str | None
    services: list[PlacedService]
    more: int
    """The number of further services."""
    not_given: NotRequired[NotGiven]


class NodeGroup(TypedDict):
    """The nodes that are connected to one manager."""

    manager: str | None
    nodes: int
    wanted: int
    """The number of nodes in the group that should get the newest change."""
    reached: int


class NewestChange(TypedDict):
    """The secret version that was added last, or the primary of `secret`, with its nodes."""

    secret: str
    version: int | None
    wanted: int
    reached: int


class FailingTask(TypedDict):
    """A service whose files, health check or on-change action fail on a node."""

    service: str
    node: str
    error: str


class SecretSpread(TypedDict):
    """How many nodes and services have some version of a secret."""

    nodes: int
    services: int


class Topology(TypedDict):
    """The nodes one by one; of a large cluster, `groups` and the fields after it instead."""

    found: int
    nodes: list[TopologyNode]
    waiting: NotRequired[list[str]]
    """Some names of the services with tasks that have no node."""
    waiting_found: NotRequired[int]
    chosen: NotRequired[SecretSpread | None]
    """How many nodes and services have the requested `secret`; null if it does not exist."""
    groups: NotRequired[list[NodeGroup]]
    away: NotRequired[list[str]]
    """Some names of the nodes without a connection."""
    away_found: NotRequired[int]
    change: NotRequired[NewestChange | None]
    failing: NotRequired[list[FailingTask]]
    """Some of the tasks that fail."""
    failing_found: NotRequired[int]
    not_given: NotRequired[NotGiven]
    """The secrets that were not sent to any of the nodes."""
    chosen_not_given: NotRequired[int]
    """The number of nodes that were not given `secret`."""


@operation("GET", "/v1/topology")
def show_topology(
    *,
    services: Annotated[int | None, Bounds(ge=0, le=100)] = None,
    secret: str = "",
    not_given: bool = False,
) -> Topology:
    """Show which node is connected to which manager. Each has the newest version of every secret
    that was sent there; of more than 12 nodes, show groups of them. `services`: the most of each
    node, by default 4. `secret`: the name of a secret that is never left out. `not_given`: also
    show the secrets that were not sent."""
