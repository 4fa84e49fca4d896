"""Nodes: the machines whose agents get secrets."""

from collections.abc import Mapping, Sequence
from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Page, Written, operation

AvailabilityName = Literal["active", "drain"]


class NodeChange(Body):
    """A request to change a node's labels or availability."""

    add_labels: Mapping[str, str] = {}
    remove_labels: Sequence[str] = ()
    availability: AvailabilityName | None = None


class Node(TypedDict):
    """A node's settings, and the latest status that its agent reported."""

    id: str
    name: str
    labels: dict[str, str]
    availability: str
    reserved_for: NotRequired[list[str]]
    """If present, the node accepts only services with one of these labels."""
    waits_for_admission: NotRequired[bool]
    """Whether the node comes from a restored backup and gets nothing until an admin admits it."""
    state: str
    state_since: str | None
    strength: str
    """How well the node protects the memory that holds the secret files."""
    mounts: str
    address: str
    rival_address: NotRequired[str]
    """The address of a second agent that uses this node's identity, or empty."""
    agent_version: str
    manager: str | None
    """The id of the manager that the node is connected to, or null."""
    tasks: int
    created_at: str
    certificate_expires_at: str | None
    restarts_containers: NotRequired[bool]
    """Whether its agent can restart containers; absent unless it has reported a volume plugin."""


class NodeDetails(Node):
    """A node's status, with details about pending deliveries.

    `unacknowledged` counts the versions that were sent to the node, but that the node has not
    confirmed yet.
    """

    unacknowledged: NotRequired[int]
    unacknowledged_since: NotRequired[str | None]


class NodeList(Page):
    """Nodes, sorted by name."""

    nodes: list[Node]


class NodeUpdated(Written):
    """The response to a node update: the node's resulting labels and availability."""

    id: str
    name: str
    labels: dict[str, str]
    availability: str
    absent_labels: NotRequired[list[str]]
    """The labels that the request asked to remove, but that the node did not have."""


class NodeRemoved(Written):
    """A node that was evicted."""

    id: str
    name: str


@operation("GET", "/v1/nodes")
def list_nodes(*, limit: int | None = None, after: str = "", name: str = "") -> NodeList:
    """List the nodes whose names contain `name`.

    `limit` and `after` select a page, as in `GET /v1/secrets`.
    """


@operation("GET", "/v1/nodes/{name}")
def inspect_node(name: str) -> NodeDetails:
    """Show a node and its tasks."""


@operation("PATCH", "/v1/nodes/{name}")
def update_node(name: str, *, body: NodeChange) -> NodeUpdated:
    """Change a node's labels or availability."""


@operation("DELETE", "/v1/nodes/{name}")
def remove_node(name: str) -> NodeRemoved:
    """Evict a node. Its sessions end at once, and its agent wipes its secrets."""
