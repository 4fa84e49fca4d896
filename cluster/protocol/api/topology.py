"""The API operation that shows each node's manager and the secrets sent to each node."""

from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Bounds, operation


class SentVersion(TypedDict):
    """The newest version of a secret or config that was sent to a node for one service."""

    name: str
    config: bool
    version: int
    sent_at: str
    sent_by: str | None
    confirmed: bool


class PlacedService(TypedDict):
    """A service that runs on a node, with the versions sent to the node for the service."""

    name: str
    secrets: list[SentVersion]
    more: int
    """The number of the service's secrets and configs that were omitted from `secrets`."""
    error: NotRequired[str]
    """The task's error, if its file delivery, health check or on-change action is failing."""


class NotGiven(TypedDict):
    """The secrets that were never sent to a node, according to the receipts.

    `found` is their total number. A secret still counts as sent after the node has deleted it.
    """

    names: list[str]
    """A sample of the secrets that were never sent, sorted by name.

    If the request named one of these secrets, that secret comes first.
    """
    found: int
    incomplete: bool
    """True if a restore or quorum recovery may have lost receipts.

    A secret that is listed here may then have been sent after all.
    """


class TopologyNode(TypedDict):
    """A node in the cluster diagram, with as many of its services as fit.

    Failing services are chosen first. Next come the services that use the requested `secret`. The
    rest are chosen in name order.
    """

    name: str
    state: str
    since: str | None
    manager: str | None
    services: list[PlacedService]
    more: int
    """The number of the node's services that were omitted from `services`."""
    not_given: NotRequired[NotGiven]


class NodeGroup(TypedDict):
    """A summary of all nodes that are connected to one manager.

    The diagram of a large cluster shows these groups instead of single nodes.
    """

    manager: str | None
    nodes: int
    wanted: int
    """How many of the group's nodes should get the secret version in `Topology.change`."""
    reached: int


class NewestChange(TypedDict):
    """The progress of delivering one version of a secret.

    `wanted` counts the nodes that should get the version. `reached` counts the nodes that have it.

    If the request names a secret, its primary version is shown. Otherwise the cluster's most
    recently added version is shown.
    """

    secret: str
    version: int | None
    wanted: int
    reached: int


class FailingTask(TypedDict):
    """A task whose file delivery, health check or on-change action is failing."""

    service: str
    node: str
    error: str


class SecretSpread(TypedDict):
    """The numbers of nodes and of services that have any version of a given secret."""

    nodes: int
    services: int
    name: NotRequired[str]
    """The secret's name as it is stored. The request may have it in another case."""


class Topology(TypedDict):
    """The data for a diagram of the cluster's nodes, their managers and their secrets.

    If there are at most 12 nodes, `nodes` lists them all. Otherwise the response has a summary, in
    `groups` and the fields after it.
    """

    found: int
    nodes: list[TopologyNode]
    waiting: NotRequired[list[str]]
    """The names of some of the services whose tasks could not all be placed on a node."""
    waiting_found: NotRequired[int]
    chosen: NotRequired[SecretSpread | None]
    """How many nodes and services have the secret named in the request.

    Null if that secret does not exist.
    """
    groups: NotRequired[list[NodeGroup]]
    away: NotRequired[list[str]]
    """The names of some of the nodes that are not connected to any manager."""
    away_found: NotRequired[int]
    change: NotRequired[NewestChange | None]
    failing: NotRequired[list[FailingTask]]
    """A sample of the failing tasks. `failing_found` is their total number."""
    failing_found: NotRequired[int]
    not_given: NotRequired[NotGiven]
    """The secrets that were not sent to any of the nodes."""
    chosen_not_given: NotRequired[int]
    """The number of nodes that were never sent the secret named in the request."""


@operation("GET", "/v1/topology")
def show_topology(
    *,
    services: Annotated[int | None, Bounds(ge=0, le=100)] = None,
    secret: str = "",
    not_given: bool = False,
) -> Topology:
    """Show which node is connected to which manager.

    Each node is shown with the newest secret versions that were sent to it. More than 12 nodes are
    summarised in groups.

    `services` limits the number of services shown per node (default 4). To make sure that a certain
    secret is shown, pass its name as `secret`. Set `not_given` to also see the secrets that were
    never sent.
    """
