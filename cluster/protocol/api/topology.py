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
    """The secrets that a node has never been sent, as far as the receipts show.

    `found` is their total number. A secret that the node received and later deleted is not
    included.
    """

    names: list[str]
    """The names of some of the secrets that were never sent, in alphabetical order.

    If the secret in the request's `secret` parameter is among them, it is moved to the front.
    """
    found: int
    incomplete: bool
    """True if a restore or quorum recovery may have lost receipts.

    A secret that is listed here may then have been sent after all.
    """


class TopologyNode(TypedDict):
    """A node in the cluster diagram, with some or all of its services.

    If the node has too many services to show, failing services have priority. Next come services
    that use the secret named in the request. The remaining places are filled in name order.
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
    """How many of the group's nodes should get the version whose delivery the diagram shows.

    The response's `change` field identifies that version.
    """
    reached: int


class NewestChange(TypedDict):
    """How far one version of a secret has been delivered.

    By default, this is the newest version in the whole cluster. If the request names a secret, it
    is that secret's primary version. `wanted` counts the nodes that should get the version, and
    `reached` counts the nodes that have it.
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


class Topology(TypedDict):
    """The data for a diagram of the cluster's nodes, their managers and their secrets.

    In a small cluster, the field `nodes` lists every node. A large cluster gets a summary instead:
    node counts for each manager (`groups`), disconnected nodes (`away`), the progress of the latest
    delivery (`change`), and failing tasks (`failing`).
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

    For each node, the response shows the newest version of each secret that was sent to the node.
    If there are more than 12 nodes, they are summarised in groups.

    `services` is the maximum number of services to show per node (default 4). `secret` names a
    secret that is never omitted when lists are shortened. If `not_given` is true, the response also
    shows the secrets that were not sent.
    """
