"""Which nodes may have received which secrets, and evictions of nodes."""

from collections.abc import Sequence
from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation
from strongroom.cluster.protocol.api.services import Volume


class Eviction(Body):
    """How to evict a node."""

    rotate: bool = False
    """Whether to rotate, or mark as exposed, every live version that the node held."""


class Receipt(TypedDict):
    """A version that a node may have received for a service."""

    secret: str
    config: bool
    secret_id: str
    version: int
    version_state: str
    live: bool
    """Whether the version is in use, so that a leaked value still works."""
    revocation_owed: NotRequired[bool]
    node: str
    node_id: str
    node_state: str
    service: str
    """The service's name; empty if the caller may not see the service."""
    service_gone: bool
    since: str
    issued_at: str
    acked_at: str | None
    dropped_at: str | None
    """When the node dropped the version, according to its own report."""
    held: bool
    volumes: NotRequired[list[Volume]]


class VersionCount(TypedDict):
    """The receipts of a version, counted."""

    version: int
    state: str
    live: bool
    issued: int
    acknowledged: int
    held: int


class NodePaging(TypedDict):
    """The pagination fields that a response has if a page of nodes was requested."""

    nodes_found: NotRequired[int]
    nodes_next: NotRequired[str | None]


class SecretExposure(NodePaging):
    """Where the versions of a secret are or were."""

    id: str
    name: str
    removed: bool
    must_rotate: str
    versions: list[VersionCount]
    receipts: list[Receipt]
    left_out: int
    """The number of older receipts that did not fit."""
    versions_left_out: NotRequired[int]
    """With `max_bytes`: the number of older entries of `versions` that did not fit."""
    incomplete: NotRequired[bool]
    """Whether a restore or recovery may have lost records of deliveries."""


class SecretDeliveries(TypedDict):
    """A secret with its receipts for a page of nodes."""

    id: str
    name: str
    must_rotate: str
    receipts: list[Receipt]


class DeliveryMatrix(TypedDict):
    """A page of secrets, and a page of the nodes that may have had any of them."""

    secrets: list[SecretDeliveries]
    next: str | None
    nodes: list[str]
    nodes_found: int
    nodes_next: str | None
    searched: NotRequired[bool]
    """Whether the manager supports the filters `contains`, `label` and `delivered`.

    Older managers ignore these filters and omit this field.
    """
    left_out: NotRequired[int]
    """The number of older receipts that did not fit."""


class EvictionPreview(TypedDict):
    """A secret that an eviction would rotate or mark."""

    secret: str
    versions: list[int]
    rotates: bool


class SecretOutcome(TypedDict):
    """Whether a version that an evicted node had may still work."""

    secret: str
    versions: list[int]
    outcome: str
    """`rotating`, `must be rotated` or `nothing to do`."""
    detail: str
    is_primary: NotRequired[bool]


class NodeExposure(TypedDict):
    """Every version that a node may have received."""

    id: str
    name: str
    state: str
    evicted_at: str | None
    versions: int
    live: int
    held: int
    same_name: list[str]
    """The ids of other nodes that have or had this name."""
    receipts: list[Receipt]
    left_out: NotRequired[int]
    """With `max_bytes`: the number of older receipts that did not fit."""
    removed_left_out: NotRequired[list[str]]
    """The names of removed secrets whose receipts were all omitted for lack of space."""
    eviction: NotRequired[list[EvictionPreview]]
    secrets: NotRequired[list[SecretOutcome]]
    """The eviction's outcome for each secret; empty unless the node is evicted."""
    incomplete: NotRequired[bool]
    """Whether a restore or recovery may have lost records of deliveries."""


class EvictionReport(TypedDict):
    """An evicted node, and the outcome for each of its secrets."""

    id: str
    name: str
    state: str
    evicted_at: str | None
    operation: str
    held: int
    rotating: int
    must_rotate: int
    settled: int
    secrets: list[SecretOutcome]
    damaged: NotRequired[list[str]]
    """Kinds of records whose damage may leave the report incomplete."""
    incomplete: NotRequired[bool]
    """Whether a restore or recovery may have lost records of deliveries."""


@operation("GET", "/v1/secrets/{name}/where")
def locate_secret(
    name: str,
    *,
    version: Annotated[int | None, Bounds(ge=1)] = None,
    nodes: Annotated[int | None, Bounds(ge=1, le=1_000)] = None,
    nodes_after: str = "",
    node: str = "",
    max_bytes: Annotated[int | None, Bounds(ge=0)] = None,
) -> SecretExposure:
    """Show which nodes may have had which version of a secret, for which service, and since when;
    also of a removed secret. With `nodes`, only for so many nodes whose names contain `node`;
    `nodes_next` is the `nodes_after` of the next ones, or null. A response above `max_bytes` leaves
    out the oldest versions."""


@operation("GET", "/v1/deliveries")
def list_deliveries(
    *,
    limit: Annotated[int, Bounds(ge=1, le=100)] = 20,
    after: str = "",
    prefix: str = "",
    contains: str = "",
    label: Sequence[str] = (),
    delivered: bool = False,
    node: str = "",
    nodes_after: str = "",
    max_bytes: Annotated[int | None, Bounds(ge=0)] = None,
) -> DeliveryMatrix:
    """Show a page of secrets with a page of the nodes that may have had any of them. `node` is a
    part of the nodes' names; `nodes_next` is the `nodes_after` of the next nodes, or null.
    `contains` and `label` select secrets as in `GET /v1/search`, and `delivered` only those that
    were sent to a node. A response above `max_bytes` leaves out the oldest receipts, but keeps one
    for each secret and node."""


@operation("GET", "/v1/nodes/{name}/exposure")
def show_node_exposure(
    name: str, *, max_bytes: Annotated[int | None, Bounds(ge=0)] = None
) -> NodeExposure:
    """Show every secret version that a node may have received, and which are still live; also of an
    evicted node. A response above `max_bytes` leaves out the oldest receipts, but still names
    every secret, and every version that may work."""


@operation("POST", "/v1/nodes/{name}/evict")
def evict_node(name: str, *, body: Eviction) -> EvictionReport:
    """Evict a node; with `rotate`, also rotate the secrets that it held, and mark those without a
    schedule. On a node that is evicted already, do what is left."""
