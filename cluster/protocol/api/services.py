"""API operations on services, their tasks and their logs.

Further operations manage the range from which services get their uids and gids. Others manage the
names that stay reserved after a service is removed.
"""

from collections.abc import Sequence
from typing import Annotated, Final, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Page, Written, operation
from strongroom.cluster.protocol.api.labels import SignedBy
from strongroom.cluster.protocol.api.service_specs import ServiceDraft, ServiceSpec

LOG_NODES: Final = 32
"""The maximum number of nodes from which one request fetches logs."""


class ServiceUpdate(Body):
    """A request to replace a service's spec.

    To avoid overwriting someone else's change, set `expected_spec_number` to the `spec_number` that
    you last read. The request is then refused if the spec has changed since.
    """

    spec: ServiceDraft
    expected_spec_number: int | None = None


class ServiceIdsChange(Body):
    """The uids and gids that services may have, from `first` to `last`."""

    first: int
    last: int


class Service(SignedBy):
    """A service with its current spec, its previous spec and its task counts."""

    id: str
    name: str
    spec: ServiceSpec
    previous_spec: ServiceSpec | None
    spec_number: int
    tasks_running: int
    """The number of tasks that are placed on nodes that are neither down nor unresponsive."""
    tasks_failing: NotRequired[int]
    """The number of tasks that report a failure, or whose node is down or unresponsive."""
    tasks_desired: int
    created_at: str
    updated_at: str
    waiting: NotRequired[str]
    """Why some of the service's tasks could not be placed on a node; empty if all are placed.

    Responses that list several services omit this field.
    """
    owner_labels: NotRequired[list[str]]
    """The label keys that determine which team, deployer or project owns the service.

    Responses that list several services omit this field.
    """
    kept_spec_number: NotRequired[int]
    """The number of the previous spec, if the specs after it failed or had no result.

    Otherwise, and in responses that list several services, the field is absent.
    """
    rollback_refused: NotRequired[bool]
    """True if the previous spec pins a leaked or invalid version; otherwise absent, as in lists."""


class ServiceList(Page):
    """Services, sorted by name."""

    services: list[Service]


class ServiceChanged(Written):
    """The response to creating or changing a service, with the id of the resulting rollout."""

    id: str
    name: str
    spec_number: int
    rollout: str | None
    """The id of the rollout; null if the spec is `unchanged`."""
    unchanged: NotRequired[bool]
    kept_spec_number: NotRequired[int]
    """The spec that a rollback would restore, if that is not the spec that was just replaced."""
    rollback_refused: NotRequired[bool]
    """True if the previous spec pins a leaked or invalid version; otherwise absent."""


class ServiceRemoved(Written):
    """A service that was removed."""

    id: str
    name: str


class Volume(TypedDict):
    """A container volume, such as a Docker volume, that contains a task's files."""

    name: str
    containers: list[str]
    error: str


class TaskFile(TypedDict):
    """The status of one secret or config file of a task.

    `version_desired` is the version that the file should have. `version_mounted` is the version
    that it does have, according to the node.
    """

    source: str
    config: bool
    target: str
    version_desired: int | None
    version_mounted: int | None
    since: str | None


class TaskHealth(TypedDict):
    """The result of a task's health check."""

    health: str
    """The task's health: `healthy`, `unhealthy`, `unknown`, or empty if it has no health check."""
    health_detail: str
    health_since: str | None


class Task(TaskHealth):
    """The status of a task, which is one instance of a service on one node."""

    node: str
    node_id: str
    node_state: str
    desired_state: str
    reason: str
    since: str | None
    placed_at: NotRequired[str]
    """When the task was placed on its node.

    Only an ended task has this field. Such a task ran from `placed_at` until the time in `since`.
    """
    spec_number: int | None
    """The number of the latest service spec that the task's node has applied."""
    error: str
    files_error: NotRequired[str]
    volumes: NotRequired[list[Volume]]
    references: list[TaskFile]
    state: NotRequired[str]
    """How the task is doing, such as `healthy`, `files_in_place`, `restart_failed` or `node_down`.

    Future releases may add states. An ended task has none.
    """
    doubt: NotRequired[str]
    """Why the task's program is not known to work with its files; otherwise empty.

    It is `restarting`, `unproven`, `restart_failed`, `check_pending` or `check_failed`.
    """


class HeldContainer(TypedDict):
    """A container that cannot start until its volume has the service's files."""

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
    """Why some of the service's tasks could not be placed on a node; empty if all are placed."""
    held: NotRequired[list[HeldContainer]]


class LogLine(TypedDict):
    """A line that a service printed."""

    node: str
    at: str | None
    stream: str
    text: str


class NodeElsewhere(TypedDict):
    """A node whose logs are missing from the response.

    A manager can fetch logs only from the nodes that are connected to it. This node is not.
    """

    node: str
    manager: str
    """The address of the manager that the node is connected to; empty if it is disconnected."""


class SilentNode(TypedDict):
    """A node that returned no log lines, with the reason."""

    node: str
    reason: str


class Logs(TypedDict):
    """The recent output of a service."""

    lines: list[LogLine]
    cursors: dict[str, float]
    """The position reached in each node's log, keyed by node id.

    To get only newer lines, pass each entry in the next request as `after=NODE_ID:CURSOR`.
    """
    elsewhere: list[NodeElsewhere]
    silent: list[SilentNode]


class ServiceIds(Written):
    """The range of uids and gids for services."""

    first: int
    last: int


class ReservedName(TypedDict):
    """The name of a removed service, which stays reserved for the service's owners.

    `labels` are the labels that the service had. An operator needs rights to these labels to reuse
    the name.
    """

    name: str
    labels: dict[str, str]
    removed_at: str | None
    taken_by: str


class ReservedNameList(Page):
    """One page of the reserved names of removed services, sorted by name."""

    names: list[ReservedName]


class NameReleased(Written):
    """The response to freeing a reserved service name. Any operator can now use the name."""

    name: str


@operation("POST", "/v1/services", status=201)
def create_service(*, body: ServiceDraft) -> ServiceChanged:
    """Create a service. Its tasks are placed on nodes asynchronously."""


@operation("GET", "/v1/services")
def list_services(*, limit: int | None = None, after: str = "") -> ServiceList:
    """List services. `limit` and `after` select a page, as in `GET /v1/secrets`."""


@operation("GET", "/v1/services/{name}")
def inspect_service(name: str) -> Service:
    """Show a service's current spec and previous spec."""


@operation("PUT", "/v1/services/{name}")
def update_service(
    name: str, *, body: ServiceUpdate, skip_same: bool | None = None
) -> ServiceChanged:
    """Replace a service's spec.

    The replaced spec is stored for a rollback, unless the service did better with the previous one.
    If the new spec equals the current spec, apart from an order without meaning, nothing is stored,
    no rollout starts, and the response has `unchanged` set. `skip_same` has no effect, except that
    a manager of 0.9.0 does this only if it is true.
    """


@operation("POST", "/v1/services/{name}/rollback")
def roll_back_service(name: str) -> ServiceChanged:
    """Swap a service's current spec with its previous spec."""


@operation("DELETE", "/v1/services/{name}")
def remove_service(name: str, *, keep_name: bool = True) -> ServiceRemoved:
    """Remove a service and its tasks.

    The name stays reserved: only operators with rights to the service's labels can reuse it. Set
    `keep_name` to false to free the name.
    """


@operation("GET", "/v1/services/{name}/tasks")
def list_tasks(name: str) -> TaskList:
    """List a service's tasks.

    Each file of a task is shown with its desired version, its mounted version and the time of
    mounting. The response also says why recent tasks ended, and why any task has no node. Finally,
    it lists the containers that are waiting for the service's files.
    """


@operation("GET", "/v1/services/{name}/logs")
def read_logs(
    name: str,
    *,
    tail: int = 100,
    # More than one manager's nodes: clients may send the cursors of all nodes to each manager.
    after: Annotated[Sequence[str], Bounds(max_length=16 * LOG_NODES)] = (),
    node: Annotated[Sequence[str], Bounds(max_length=LOG_NODES)] = (),
) -> Logs:
    """Show the last lines that a service printed under `strongroom-agent exec`.

    Managers do not store the lines. The responding manager fetches them from the nodes that are
    connected to it. The service's remaining nodes are listed in `elsewhere`, with their managers.

    To get only new lines, pass each cursor from the last response as `after=NODE_ID:CURSOR`.
    """


@operation("GET", "/v1/service-ids")
def show_service_ids() -> ServiceIds:
    """Show the range of uids and gids for services."""


@operation("PUT", "/v1/service-ids")
def change_service_ids(*, body: ServiceIdsChange) -> ServiceIds:
    """Change the range of uids and gids for services. Existing services keep their ids."""


@operation("GET", "/v1/service-names")
def list_service_names(*, limit: int | None = None, after: str = "") -> ReservedNameList:
    """List the reserved names of removed services and their labels.

    `limit` and `after` select a page, as in `GET /v1/secrets`.
    """


@operation("DELETE", "/v1/service-names/{name}")
def release_service_name(name: str) -> NameReleased:
    """Let any operator reuse the name of a removed service."""
