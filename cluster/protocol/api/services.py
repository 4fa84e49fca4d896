"""Services, their tasks and logs, the range of their ids, and the names of removed ones."""

from collections.abc import Sequence
from typing import Annotated, Final, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Page, Written, operation
from strongroom.cluster.protocol.api.labels import SignedBy
from strongroom.cluster.protocol.api.service_specs import ServiceDraft, ServiceSpec

LOG_NODES: Final = 32
"""The most nodes whose logs one request fetches."""


class ServiceUpdate(Body):
    """A service's new spec; with `expected_spec_number`, refused if the current spec has another
    number."""

    spec: ServiceDraft
    expected_spec_number: int | None = None


class ServiceIdsChange(Body):
    """The uids and gids that services may have, from `first` to `last`."""

    first: int
    last: int


class Service(SignedBy):
    """A service with its spec and the previous one."""

    id: str
    name: str
    spec: ServiceSpec
    previous_spec: ServiceSpec | None
    spec_number: int
    tasks_running: int
    tasks_failing: NotRequired[int]
    tasks_desired: int
    created_at: str
    updated_at: str
    waiting: NotRequired[str]
    """Why some tasks have no node, or empty. List responses omit it."""
    owner_labels: NotRequired[list[str]]
    """The keys of the labels by which a team, deployer or project selects this service.

    List responses omit it.
    """


class ServiceList(Page):
    """Services, sorted by name."""

    services: list[Service]


class ServiceChanged(Written):
    """A service with a new spec, and the rollout of that spec."""

    id: str
    name: str
    spec_number: int
    rollout: str | None
    """The id of the rollout; null if the spec is `unchanged`."""
    unchanged: NotRequired[bool]


class ServiceRemoved(Written):
    """A service that was removed."""

    id: str
    name: str


class Volume(TypedDict):
    """A volume of a node's container engine that holds a task's files."""

    name: str
    containers: list[str]
    error: str


class TaskFile(TypedDict):
    """The versions of a task's file: the desired one, and the one that its node reported."""

    source: str
    config: bool
    target: str
    version_desired: int | None
    version_mounted: int | None
    since: str | None


class TaskHealth(TypedDict):
    """The result of a task's health check."""

    health: str
    """`healthy`, `unhealthy` or `unknown`; empty without a check."""
    health_detail: str
    health_since: str | None


class Task(TaskHealth):
    """A service on a node."""

    node: str
    node_id: str
    node_state: str
    desired_state: str
    reason: str
    since: str | None
    placed_at: NotRequired[str]
    """When the task was placed. Only an ended task has it, and `since` is then its end time."""
    spec_number: int | None
    """The last spec that its node applied."""
    error: str
    files_error: NotRequired[str]
    volumes: NotRequired[list[Volume]]
    references: list[TaskFile]


class HeldContainer(TypedDict):
    """A container whose start waits for a service's files."""

    node: str
    node_id: str
    container: str
    volume: str
    reason: str


class TaskList(TypedDict):
    """The tasks of a service."""

    tasks: list[Task]
    ended: list[Task]
    waiting: NotRequired[str]
    """Why other tasks have no node, or empty."""
    held: NotRequired[list[HeldContainer]]


class LogLine(TypedDict):
    """A line that a service printed."""

    node: str
    at: str | None
    stream: str
    text: str


class NodeElsewhere(TypedDict):
    """A node that is not connected to the manager that responds."""

    node: str
    manager: str
    """The address of its manager; empty if it has none."""


class SilentNode(TypedDict):
    """A node that returned no lines, and why."""

    node: str
    reason: str


class Logs(TypedDict):
    """The recent output of a service."""

    lines: list[LogLine]
    cursors: dict[str, float]
    """Each node's log position, by node id. Pass it as `after` to get only newer lines."""
    elsewhere: list[NodeElsewhere]
    silent: list[SilentNode]


class ServiceIds(Written):
    """The range of uids and gids for services."""

    first: int
    last: int


class ReservedName(TypedDict):
    """The name of a removed service, and the labels for which it is reserved."""

    name: str
    labels: dict[str, str]
    removed_at: str | None
    taken_by: str


class ReservedNameList(Page):
    """Reserved names, sorted."""

    names: list[ReservedName]


class NameReleased(Written):
    """A name that is free again."""

    name: str


@operation("POST", "/v1/services", status=201)
def create_service(*, body: ServiceDraft) -> ServiceChanged:
    """Create a service; its tasks are placed afterwards."""


@operation("GET", "/v1/services")
def list_services(*, limit: int | None = None, after: str = "") -> ServiceList:
    """List services; pages as in `GET /v1/secrets`."""


@operation("GET", "/v1/services/{name}")
def inspect_service(name: str) -> Service:
    """Show a service's spec and its previous one."""


@operation("PUT", "/v1/services/{name}")
def update_service(name: str, *, body: ServiceUpdate, skip_same: bool = False) -> ServiceChanged:
    """Replace a service's spec; the previous one is retained. With `skip_same`, the same spec again
    changes nothing: the response has `unchanged`, and no rollout."""


@operation("POST", "/v1/services/{name}/rollback")
def roll_back_service(name: str) -> ServiceChanged:
    """Swap a service's spec with the previous one."""


@operation("DELETE", "/v1/services/{name}")
def remove_service(name: str, *, keep_name: bool = True) -> ServiceRemoved:
    """Remove a service and its tasks; its name stays reserved for its labels, unless `keep_name` is
    false."""


@operation("GET", "/v1/services/{name}/tasks")
def list_tasks(name: str) -> TaskList:
    """Show, per task, the versions desired and mounted, and since when; recently ended tasks with
    the reason; why other tasks have no node; and containers that wait for its files."""


@operation("GET", "/v1/services/{name}/logs")
def read_logs(
    name: str,
    *,
    tail: int = 100,
    # More than one manager's nodes: clients may send the cursors of all nodes to each manager.
    after: Annotated[Sequence[str], Bounds(max_length=16 * LOG_NODES)] = (),
    node: Annotated[Sequence[str], Bounds(max_length=LOG_NODES)] = (),
) -> Logs:
    """Show the last lines that a service printed under `strongroom-agent exec`. They are from nodes
    connected to this manager; `elsewhere` names the managers of the others. With `after`
    (NODE_ID:CURSOR from an earlier response), show only newer lines. The output is not stored."""


@operation("GET", "/v1/service-ids")
def show_service_ids() -> ServiceIds:
    """Show the range of uids and gids for services."""


@operation("PUT", "/v1/service-ids")
def change_service_ids(*, body: ServiceIdsChange) -> ServiceIds:
    """Change the range of uids and gids; existing services keep theirs."""


@operation("GET", "/v1/service-names")
def list_service_names(*, limit: int | None = None, after: str = "") -> ReservedNameList:
    """List the reserved names of removed services and their labels; pages as in
    `GET /v1/secrets`."""


@operation("DELETE", "/v1/service-names/{name}")
def release_service_name(name: str) -> NameReleased:
    """Free the name of a removed service for all operators."""
