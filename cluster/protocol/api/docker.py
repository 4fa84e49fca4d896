"""The part of Docker's Engine API 1.47 that has a meaning here, in Docker's own field names.

Each path is also served below a version, as in `/v1.41/secrets`. Any other path below a version
responds with 501 and the reason.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import JSON_TYPE, Body, operation


class DockerContentDraft(Body):
    """A secret or config in a request. Other fields are ignored, as by Docker's engine."""

    ignores_unknown_fields = True

    Name: str = ""
    Labels: Mapping[str, str] | None = None
    Data: bytes | None = None
    Driver: Mapping[str, object] | None = None
    Templating: Mapping[str, object] | None = None


class DockerNodeUpdate(Body):
    """A node's new spec. Other fields are ignored, as by Docker's engine."""

    ignores_unknown_fields = True

    Labels: Mapping[str, str] | None = None
    Role: str = "worker"
    Availability: str = "active"


class DockerServiceUpdate(Body):
    """A service's new spec. A field that has no meaning here is refused unless it is empty."""

    Name: str = ""
    Labels: Mapping[str, str] | None = None
    TaskTemplate: Mapping[str, object] | None = None
    Mode: Mapping[str, object] | None = None
    UpdateConfig: Mapping[str, object] | None = None
    RollbackConfig: Mapping[str, object] | None = None
    EndpointSpec: Mapping[str, object] | None = None
    Networks: Sequence[object] | None = None


class DockerWarnings(TypedDict):
    """What an update did in another way than Docker's engine."""

    Warnings: list[str]


class DockerEmpty(TypedDict):
    """An object that Docker's clients require, and for which there is no content."""


class DockerId(TypedDict):
    """An object's id."""

    ID: str


class DockerName(TypedDict):
    """The name of a driver or platform."""

    Name: str


class DockerIndex(TypedDict):
    """The number that an update must name as `version`."""

    Index: int


class DockerObject(DockerId):
    """The fields of every object."""

    Version: DockerIndex
    CreatedAt: str | None
    UpdatedAt: str | None


class DockerContentSpec(TypedDict):
    """A secret or config; `Data` is a config's content in base64."""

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
    """A node's name, and the version of its agent or manager as `EngineVersion`."""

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
    """A node, as a worker, or a manager."""

    Spec: DockerNodeSpec
    Description: DockerNodeDescription
    Status: DockerNodeStatus
    ManagerStatus: NotRequired[DockerManagerStatus]


class DockerFile(TypedDict):
    """The file of a secret or config in a service."""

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
    """A service's account and files; `Image` is always empty."""

    Image: str
    User: NotRequired[str]
    Secrets: NotRequired[list[DockerSecretReference]]
    Configs: NotRequired[list[DockerConfigReference]]


class DockerPlacement(TypedDict):
    """The constraints on a service's nodes."""

    Constraints: list[str]
    Preferences: list[dict[str, dict[str, str]]]


class DockerTaskSpec(TypedDict):
    """What each task of a service has."""

    ContainerSpec: DockerContainerSpec
    Placement: NotRequired[DockerPlacement]


class DockerReplicas(TypedDict):
    """The number of a service's tasks."""

    Replicas: int | None


class DockerMode(TypedDict):
    """One of a service's two modes."""

    Global: NotRequired[DockerEmpty]
    Replicated: NotRequired[DockerReplicas]


class DockerUpdateConfig(TypedDict):
    """How a rollout updates a service's tasks; times are in nanoseconds."""

    Parallelism: int
    Delay: int
    Monitor: int
    FailureAction: str


class DockerUpdateStatus(TypedDict):
    """The state of the rollout that gave a service its spec."""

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
    """The numbers of a service's tasks."""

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
    """The state of a task's files."""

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
    """The object of an event."""

    Attributes: dict[str, str]


class DockerEvent(TypedDict):
    """An event."""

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
    """The settings of a cluster that Docker's clients know."""

    Name: str
    Labels: dict[str, str]
    EncryptionConfig: dict[str, bool]


class DockerCluster(DockerObject):
    """The cluster."""

    Spec: DockerClusterSpec


class DockerClusterDetails(DockerCluster):
    """The cluster; in place of each join token is the command that creates one."""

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
    """What clients read before they act on a cluster."""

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
    """Let a client choose the version of the API."""


@operation("GET", "/version")
def docker_version() -> DockerVersion:
    """Show the manager's version."""


@operation("GET", "/info")
def docker_info() -> DockerInfo:
    """Show the cluster."""


@operation("GET", "/swarm")
def docker_inspect_swarm() -> DockerClusterDetails:
    """Show the cluster's id and settings."""


@operation("GET", "/events", media_type=JSON_TYPE)
def docker_events(*, since: str = "", until: str = "", filters: str = "") -> Iterator[DockerEvent]:
    """Show events: from now on, or between two times in seconds."""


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
    """Show a config; with its content if the caller may read that."""


@operation("POST", "/configs/{name}/update")
def docker_update_config(name: str, *, body: DockerContentDraft, version: int = 0) -> None:
    """Replace a config's labels."""


@operation("DELETE", "/configs/{name}", status=204)
def docker_remove_config(name: str) -> None:
    """Remove a config."""


@operation("GET", "/nodes")
def docker_list_nodes(*, filters: str = "") -> list[DockerNode]:
    """List managers and nodes; for a deployer or member, the nodes of their services' tasks."""


@operation("GET", "/nodes/{name}")
def docker_inspect_node(name: str) -> DockerNode:
    """Show a manager or node."""


@operation("POST", "/nodes/{name}/update")
def docker_update_node(name: str, *, body: DockerNodeUpdate, version: int = 0) -> None:
    """Replace a node's labels and availability."""


@operation("DELETE", "/nodes/{name}")
def docker_remove_node(name: str, *, force: bool = False) -> None:
    """Evict a node; one that is ready only with `force`."""


@operation("GET", "/services")
def docker_list_services(*, filters: str = "") -> list[DockerService]:
    """List services."""


@operation("GET", "/services/{name}")
def docker_inspect_service(name: str) -> DockerService:
    """Show a service."""


@operation("POST", "/services/{name}/update")
def docker_update_service(
    name: str, *, body: DockerServiceUpdate, version: int = 0, rollback: str = ""
) -> DockerWarnings:
    """Change what Docker's spec expresses of a service; `rollback=previous` rolls it back."""


@operation("DELETE", "/services/{name}")
def docker_remove_service(name: str) -> None:
    """Remove a service."""


@operation("GET", "/tasks")
def docker_list_tasks(*, filters: str = "") -> list[DockerTask]:
    """List the tasks of services."""


@operation("GET", "/tasks/{name}")
def docker_inspect_task(name: str) -> DockerTask:
    """Show a task."""
