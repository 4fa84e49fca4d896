"""The subset of Docker's Engine API 1.47 that managers implement, with Docker's field names.

Each path is also served with a version prefix, as in `/v1.41/secrets`. An unsupported path with a
version prefix returns status 501 and an explanation.

In a request's body, the case of a field's name is ignored, and an unknown field must be empty.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import JSON_TYPE, Body, operation


class DockerDriver(Body):
    """The choice of a driver for secrets or for templates."""

    Name: str = ""


class DockerContentDraft(Body):
    """A request to create or update a secret or config."""

    Name: str = ""
    Labels: Mapping[str, str] | None = None
    Data: bytes | None = None
    Driver: DockerDriver | None = None
    Templating: DockerDriver | None = None


class DockerNodeUpdate(Body):
    """A request to update a node."""

    Labels: Mapping[str, str] | None = None
    Role: str = "worker"
    Availability: str = "active"


class DockerServiceUpdate(Body):
    """A service's new spec. Docker fields that Strongroom does not support must be empty."""

    Name: str = ""
    Labels: Mapping[str, str] | None = None
    TaskTemplate: Mapping[str, object] | None = None
    Mode: Mapping[str, object] | None = None
    UpdateConfig: Mapping[str, object] | None = None
    RollbackConfig: Mapping[str, object] | None = None
    EndpointSpec: Mapping[str, object] | None = None
    Networks: Sequence[object] | None = None


class DockerWarnings(TypedDict):
    """The response to a service update. It warns where Strongroom differs from Docker."""

    Warnings: list[str]


class DockerEmpty(TypedDict):
    """An empty JSON object, used as a placeholder where Docker clients require an object."""


class DockerId(TypedDict):
    """An object's id."""

    ID: str


class DockerName(TypedDict):
    """The name of a driver or platform."""

    Name: str


class DockerIndex(TypedDict):
    """A number that changes whenever the object changes.

    An update must send this number as the query parameter `version`. The update is refused if the
    object has changed in the meantime.
    """

    Index: int


class DockerObject(DockerId):
    """The fields that all objects in the Docker API share: id, version and timestamps."""

    Version: DockerIndex
    CreatedAt: str | None
    UpdatedAt: str | None


class DockerContentSpec(TypedDict):
    """The name and labels of a secret or config.

    For a config, `Data` has the content in base64.
    """

    Name: str
    Labels: dict[str, str]
    Data: NotRequired[str]
    Templating: NotRequired[DockerName]


class DockerContent(DockerObject):
    """A secret or config."""

    Spec: DockerContentSpec


class DockerNodeSpec(TypedDict):
    """A node's labels, role and availability."""

    Labels: dict[str, str]
    Role: str
    Availability: str


class DockerNodeDescription(TypedDict):
    """The name and software version of a node or manager.

    `Engine.EngineVersion` is the version of Strongroom on that machine.
    """

    Hostname: str
    Platform: dict[str, str]
    Resources: DockerEmpty
    Engine: dict[str, str]
    TLSInfo: DockerEmpty


class DockerNodeStatus(TypedDict):
    """A node's state and host."""

    State: str
    Addr: str


class DockerManagerStatus(TypedDict):
    """A manager's state and API address."""

    Leader: bool
    Reachability: str
    Addr: str


class DockerNode(DockerObject):
    """A node in the Docker API: either a Strongroom node (role `worker`) or a manager."""

    Spec: DockerNodeSpec
    Description: DockerNodeDescription
    Status: DockerNodeStatus
    ManagerStatus: NotRequired[DockerManagerStatus]


class DockerFile(TypedDict):
    """The name, owner and mode of the file in which a service gets a secret or config."""

    Name: str
    UID: str
    GID: str
    Mode: int


class DockerSecretReference(TypedDict):
    """A service's reference to a secret."""

    File: DockerFile
    SecretID: str
    SecretName: str


class DockerConfigReference(TypedDict):
    """A service's reference to a config."""

    File: DockerFile
    ConfigID: str
    ConfigName: str


class DockerContainerSpec(TypedDict):
    """A service's Unix user, secrets and configs. `Image` is always empty."""

    Image: str
    User: NotRequired[str]
    Secrets: NotRequired[list[DockerSecretReference]]
    Configs: NotRequired[list[DockerConfigReference]]


class DockerPlacement(TypedDict):
    """The constraints and preferences that determine on which nodes a service runs."""

    Constraints: list[str]
    Preferences: list[dict[str, dict[str, str]]]


class DockerTaskSpec(TypedDict):
    """The settings that all tasks of a service share: the container spec and placement."""

    ContainerSpec: DockerContainerSpec
    Placement: NotRequired[DockerPlacement]


class DockerReplicas(TypedDict):
    """The number of a service's tasks."""

    Replicas: int | None


class DockerMode(TypedDict):
    """A service's scheduling mode: either `Global` or `Replicated`."""

    Global: NotRequired[DockerEmpty]
    Replicated: NotRequired[DockerReplicas]


class DockerUpdateConfig(TypedDict):
    """How a rollout updates a service's tasks; times are in nanoseconds."""

    Parallelism: int
    Delay: int
    Monitor: int
    FailureAction: str


class DockerUpdateStatus(TypedDict):
    """The state of the rollout of a service's current spec."""

    State: str
    StartedAt: str
    CompletedAt: str | None
    Message: str


class DockerServiceSpec(TypedDict):
    """A service's spec."""

    Name: str
    Labels: dict[str, str]
    TaskTemplate: DockerTaskSpec
    Mode: DockerMode
    UpdateConfig: DockerUpdateConfig


class DockerServiceStatus(TypedDict):
    """The counts of a service's running, desired and completed tasks."""

    RunningTasks: int
    DesiredTasks: int
    CompletedTasks: int


class DockerService(DockerObject):
    """A service with its secrets and configs."""

    Spec: DockerServiceSpec
    PreviousSpec: NotRequired[DockerServiceSpec]
    UpdateStatus: NotRequired[DockerUpdateStatus]
    Endpoint: dict[str, DockerEmpty]
    ServiceStatus: DockerServiceStatus


class DockerTaskStatus(TypedDict):
    """A task's status, which says whether its secrets and configs have been delivered."""

    Timestamp: str | None
    State: str
    Message: str
    Err: str
    ContainerStatus: dict[str, str]
    """An object with an empty `ContainerID`, present because Ansible requires it."""


class DockerTask(DockerObject):
    """The task of a service on a node."""

    Labels: dict[str, str]
    Spec: DockerTaskSpec
    ServiceID: str
    Slot: int
    NodeID: str
    Status: DockerTaskStatus
    DesiredState: str


class DockerActor(DockerId):
    """The object that an event is about, such as a secret or a service."""

    Attributes: dict[str, str]


class DockerEvent(TypedDict):
    """An event in Docker's format, such as the creation of a secret."""

    Type: str
    Action: str
    Actor: DockerActor
    scope: str
    time: int
    timeNano: int


class DockerPeer(TypedDict):
    """A manager's id and API address."""

    NodeID: str
    Addr: str


class DockerClusterSpec(TypedDict):
    """The cluster's settings, in the format of a Docker Swarm spec."""

    Name: str
    Labels: dict[str, str]
    EncryptionConfig: dict[str, bool]


class DockerCluster(DockerObject):
    """The cluster's id and settings, in the format of Docker Swarm."""

    Spec: DockerClusterSpec


class DockerClusterDetails(DockerCluster):
    """The cluster's id and settings, as `GET /swarm` returns them.

    `JoinTokens` contains commands for creating join tokens, instead of actual tokens.
    """

    JoinTokens: dict[str, str]


class DockerSwarm(TypedDict):
    """The cluster, as the responding manager sees it."""

    NodeID: str
    NodeAddr: str
    LocalNodeState: str
    ControlAvailable: bool
    Error: str
    RemoteManagers: list[DockerPeer]
    Nodes: int
    Managers: int
    Cluster: DockerCluster


class DockerInfo(DockerId):
    """General information about the manager and its cluster, as `docker info` shows it."""

    Name: str
    ServerVersion: str
    OSType: str
    Swarm: DockerSwarm


class DockerVersion(TypedDict):
    """The manager's release, and the versions of Docker's API that it serves."""

    Platform: DockerName
    Version: str
    ApiVersion: str
    MinAPIVersion: str
    Os: str
    Arch: str


@operation("GET", "/_ping", media_type="text/plain")
def docker_ping() -> bytes:
    """Respond to the ping with which Docker clients negotiate the API version."""


@operation("GET", "/version")
def docker_version() -> DockerVersion:
    """Show the manager's version."""


@operation("GET", "/info")
def docker_info() -> DockerInfo:
    """Show general information about the manager and its cluster."""


@operation("GET", "/swarm")
def docker_inspect_swarm() -> DockerClusterDetails:
    """Show the cluster's id and settings."""


@operation("GET", "/events", media_type=JSON_TYPE)
def docker_events(*, since: str = "", until: str = "", filters: str = "") -> Iterator[DockerEvent]:
    """Stream new events, or the events between `since` and `until` (Unix seconds)."""


@operation("POST", "/secrets/create", status=201)
def docker_create_secret(*, body: DockerContentDraft) -> DockerId:
    """Create a secret."""


@operation("GET", "/secrets")
def docker_list_secrets(*, filters: str = "") -> list[DockerContent]:
    """List secrets."""


@operation("GET", "/secrets/{name}")
def docker_inspect_secret(name: str) -> DockerContent:
    """Show a secret, without its value."""


@operation("POST", "/secrets/{name}/update")
def docker_update_secret(name: str, *, body: DockerContentDraft, version: int = 0) -> None:
    """Replace a secret's labels."""


@operation("DELETE", "/secrets/{name}", status=204)
def docker_remove_secret(name: str) -> None:
    """Remove a secret."""


@operation("POST", "/configs/create", status=201)
def docker_create_config(*, body: DockerContentDraft) -> DockerId:
    """Create a config."""


@operation("GET", "/configs")
def docker_list_configs(*, filters: str = "") -> list[DockerContent]:
    """List configs."""


@operation("GET", "/configs/{name}")
def docker_inspect_config(name: str) -> DockerContent:
    """Show a config. The content is included if the caller may read it."""


@operation("POST", "/configs/{name}/update")
def docker_update_config(name: str, *, body: DockerContentDraft, version: int = 0) -> None:
    """Replace a config's labels."""


@operation("DELETE", "/configs/{name}", status=204)
def docker_remove_config(name: str) -> None:
    """Remove a config."""


@operation("GET", "/nodes")
def docker_list_nodes(*, filters: str = "") -> list[DockerNode]:
    """List managers and nodes.

    A deployer or team member sees only the nodes that run tasks of their services.
    """


@operation("GET", "/nodes/{name}")
def docker_inspect_node(name: str) -> DockerNode:
    """Show a manager or node."""


@operation("POST", "/nodes/{name}/update")
def docker_update_node(name: str, *, body: DockerNodeUpdate, version: int = 0) -> None:
    """Replace a node's labels and availability."""


@operation("DELETE", "/nodes/{name}")
def docker_remove_node(name: str, *, force: bool = False) -> None:
    """Evict a node. Evicting a node in the state `ready` requires `force`."""


@operation("GET", "/services")
def docker_list_services(*, filters: str = "") -> list[DockerService]:
    """List services."""


@operation("GET", "/services/{name}")
def docker_inspect_service(name: str) -> DockerService:
    """Show a service."""


@operation("POST", "/services/{name}/update")
def docker_update_service(
    name: str,
    *,
    body: DockerServiceUpdate,
    version: int = 0,
    rollback: str = "",
    registryAuthFrom: str = "",  # noqa: N803  # Docker's spelling
) -> DockerWarnings:
    """Update a service from a Docker service spec.

    `version` must be the service's current `Version.Index`. Settings that have no field in Docker's
    format stay unchanged. With `rollback=previous`, the service returns to its previous settings
    instead. `registryAuthFrom` is ignored, because a service has no image.
    """


@operation("DELETE", "/services/{name}")
def docker_remove_service(name: str) -> None:
    """Remove a service."""


@operation("GET", "/tasks")
def docker_list_tasks(*, filters: str = "") -> list[DockerTask]:
    """List the tasks of services."""


@operation("GET", "/tasks/{name}")
def docker_inspect_task(name: str) -> DockerTask:
    """Show a task."""
