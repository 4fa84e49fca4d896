"""Records of services and their tasks: what should be on which node, and what is there.

A secret goes to a node only because a program there needs it. Three records say so, each with
another author, and none contains a value:

    ServiceRecord      an operator's settings (the *spec*): which secrets, as which files, where
    TaskRecord         placement's decision that the service runs on one node
    TaskStatusRecord   the report of that node's agent: which versions it has mounted

Rollouts and `service ps` compare the last with the first two. A `TaskHistoryRecord` keeps the tasks
that have ended, with node, time and reason.
"""

from collections.abc import Iterable
from enum import StrEnum

import msgspec

from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, TaskId, VersionNumber
from strongroom.cluster.store.records.kinds import Kind, Record


class LeaseLoss(StrEnum):
    """What a node does with a file when its lease expires."""

    KEEP = "keep"
    WIPE = "wipe"


class OnChange(msgspec.Struct, frozen=True):
    """How the agent notifies a service of a changed file: a signal or a command."""

    signal: str = ""
    """"HUP", "USR1", ...; sent to the process `exec` started."""
    command: tuple[str, ...] = ()
    """The command to run, with the service's uid and gid."""
    timeout_s: float = 10.0


class SecretReference(msgspec.Struct, frozen=True):
    """A service's reference to a secret or config. Results in one file, or two with `previous`."""

    secret_id: SecretId
    source: str
    """The name that the secret or config had when the reference was made."""
    target: str
    """The name of the file."""
    uid: int | None = None
    gid: int | None = None
    mode: int = 0o440
    version: VersionNumber | None = None
    """The pinned version, or None to follow the primary version."""
    on_lease_loss: LeaseLoss = LeaseLoss.KEEP
    lease_s: float | None = None
    """How long a file with `on_lease_loss` "wipe" outlives the last renewal; None: the node's
    lease."""
    previous: bool = False
    """Whether `TARGET.previous` contains the previous version while it is active."""
    config: bool = False
    """Whether it refers to a config, whose names are separate from those of secrets."""

    @property
    def targets(self) -> tuple[str, ...]:
        """The possible files: the target, then that of the previous version."""
        return (self.target, f"{self.target}.previous") if self.previous else (self.target,)


def inserted_reference(
    references: Iterable[SecretReference], name: str, *, config: bool = False
) -> SecretReference | None:
    """Return the reference that `name` means in a template: by file name, or else by source."""
    candidates = [reference for reference in references if reference.config is config]
    by_target = [reference for reference in candidates if reference.target == name]
    return next(
        iter((*by_target, *(reference for reference in candidates if reference.source == name))),
        None,
    )


class FailureAction(StrEnum):
    """What a rollout does when a task fails."""

    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


class UpdatePolicy(msgspec.Struct, frozen=True):
    """How a rollout updates a service's tasks."""

    parallelism: int = 0
    """How many tasks are updated at once; 0 for all."""
    delay_s: float = 0.0
    """The pause between two groups of tasks."""
    canary: int = 0
    """Number of tasks that get the change first."""
    monitor_s: float = 0.0
    """How long a task must stay healthy after the change."""
    patience_s: float = 60.0
    """How long a task may take to apply the change before it counts as failed."""
    on_failure: FailureAction = FailureAction.PAUSE


class Health(msgspec.Struct, frozen=True):
    """The health check of a service: exactly one of `command`, `url` and `process`."""

    command: tuple[str, ...] = ()
    """Runs on the node with the service's uid and gid; exit status 0 means healthy."""
    url: str = ""
    """Fetched on the node, http on loopback only; 2xx and 3xx mean healthy."""
    process: bool = False
    """Whether the process started by `exec` is running."""
    interval_s: float = 1.0
    timeout_s: float = 5.0
    retries: int = 3
    replace_after_s: float = 0.0
    """How long a task may be unhealthy before it moves to another node; 0: no limit."""


class ServiceSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The specification of a service."""

    references: tuple[SecretReference, ...] = ()
    constraints: tuple[str, ...] = ()
    """`node.labels.KEY==VALUE`, `node.name!=VALUE`, ...: all must hold."""
    placement_prefs: tuple[str, ...] = ()
    """`spread=node.labels.KEY`, ...: spreads new tasks evenly over a label's values."""
    replicas: int | None = 1
    """The number of tasks, or None for one task on every node that meets the constraints."""
    uid: int = 65534
    gid: int = 65534
    labels: dict[str, str] = {}
    on_change: OnChange | None = None
    update: UpdatePolicy = UpdatePolicy()
    health: Health | None = None
    certificate: bool = False
    """Whether the service gets its own certificate."""
    logs: bool = False
    """Whether nodes keep the last lines of its output in memory, for `service logs`."""
    account: str = ""
    """The account on the nodes that it runs as, instead of `uid` and `gid`; set by an admin."""
    own_ids: bool = False
    """Whether uid and gid are from the cluster's range. A node refuses the service if another
    account has them there, unless the service is already mounted."""


class ServiceRecord(Record, frozen=True, kw_only=True):
    """A service; id is its ServiceId."""

    kind = Kind.SERVICE
    name: str
    spec: ServiceSpec
    previous_spec: ServiceSpec | None = None
    spec_number: int = 1
    created_at: float
    updated_at: float
    request_id: str = ""
    """Id of the request that set this spec; empty if a manager did so itself."""


class TaskState(StrEnum):
    """The desired state of a task, as set by placement."""

    RUNNING = "running"
    SHUTDOWN = "shutdown"


class TaskRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The task of a service on a node, at most one per pair; id is `task_id()`."""

    kind = Kind.TASK
    service_id: ServiceId
    node_id: NodeId
    state: TaskState
    created_at: float
    reason: str = ""
    """Why the task was placed on this node, for `service ps`."""
    renewed_in: str = ""
    """The last step of a CA rotation during which the task's certificate was issued."""


def task_id(service_id: ServiceId, node_id: NodeId) -> TaskId:
    """Return the id of a service's task on a node."""
    return TaskId(f"{service_id}.{node_id}")


def new_task(service_id: ServiceId, node_id: NodeId, now_s: float, reason: str) -> TaskRecord:
    """Return the task of a service that is placed on a node now."""
    return TaskRecord(
        id=task_id(service_id, node_id),
        service_id=service_id,
        node_id=node_id,
        state=TaskState.RUNNING,
        created_at=now_s,
        reason=reason,
    )


class MountedVersion(msgspec.Struct, frozen=True):
    """A secret version that a node has mounted for a service, and since when."""

    secret_id: SecretId
    version: VersionNumber
    since: float


class TaskVolume(msgspec.Struct, frozen=True, omit_defaults=True):
    """A volume of the node's container engine that holds the task's files."""

    name: str
    containers: tuple[str, ...] = ()
    """The running containers that mount the volume."""
    error: str = ""
    """Why the volume lacks files, or why a container was not notified of new files."""
    images: dict[str, tuple[str, ...]] = {}
    """The digests of each container's image, as far as the node reported them. Format 3."""
    is_fixed: bool | None = None
    """Whether a wrapper reads the files only when the container starts, and nothing restarts it.

    None if that is not known. Format 5.
    """
    restarts_at_renewal: bool = False
    """Whether each renewal of the service's certificate restarts running containers. Format 6."""


class TaskStatusRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The agent's last report about a task; id is the task's id.

    Used by `service ps` and by rollouts.
    """

    kind = Kind.TASK_STATUS
    spec_number: int
    """The number of the last spec that the agent applied."""
    mounted: tuple[MountedVersion, ...] = ()
    error: str = ""
    """Why files are not in place. Like every text of an agent, it may name the service's secrets,
    so it is shown only to those who may see the service."""
    at: float
    healthy: bool | None = None
    """Result of the health check with the mounted versions; None: no check, or no result yet."""
    health_detail: str = ""
    health_at: float = 0.0
    on_change_error: str = ""
    """Why the service's programs were not notified of the mounted versions."""
    volumes: tuple[TaskVolume, ...] = ()
    warning: str = ""
    """Why the next versions will fail, although the mounted ones are in place."""
    fixed_programs: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    """The programs that got the values as environment variables and are never restarted.

    Each maps to the files whose current values it lacks. Format 5.
    """


class EndedState(StrEnum):
    """How a task ended."""

    SHUTDOWN = "shutdown"
    """The task's node was connected, and removes the task's files."""
    ORPHANED = "orphaned"
    """The node was disconnected, so the files may remain until it returns or their lease ends."""


class FormerTaskState(StrEnum):
    """What became of the files of a task that ended because its node was down.

    The value is the end of the task's `reason`, which every release stores and shows. So these
    texts are part of the store's format (ADR 0030).
    """

    ABSENT = "is down"
    RUNNING = "was down, and keeps the files for a running program"
    UNKNOWN = "was down, and keeps files that a program may use"
    TAKEN_OVER = "was down, and a program on another node has taken over"
    CLOSED = "was down"

    def reason(self, node_name: str) -> str:
        """Return the reason of an ended task in this state."""
        return f"node {node_name} {self.value}"


_OPEN = {
    state.value: state
    for state in (FormerTaskState.ABSENT, FormerTaskState.RUNNING, FormerTaskState.UNKNOWN)
}


class EndedTask(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The state of a task when it ended."""

    node_id: NodeId
    node_name: str
    """Copied, because the node may be removed."""
    state: EndedState
    since: float
    ended_at: float
    reason: str
    unwell: bool = False
    """Whether the task ended because its health check failed for too long on the node."""

    @property
    def files_state(self) -> FormerTaskState | None:
        """The state of its files while the node may still need them; otherwise None."""
        return _OPEN.get(self.reason.removeprefix(f"node {self.node_name} "))

    def with_files_state(self, state: FormerTaskState) -> "EndedTask":
        """Return the task with another state of its files."""
        return msgspec.structs.replace(self, reason=state.reason(self.node_name))


class TaskHistoryRecord(Record, frozen=True, kw_only=True):
    """The last ended tasks of a service, newest first; id is the ServiceId.

    Exists only as long as the service.
    """

    kind = Kind.TASK_HISTORY
    ended: tuple[EndedTask, ...] = ()

    def open_former_tasks(self) -> list[EndedTask]:
        """Return the tasks whose files may still be needed: at most the last one on each node."""
        last = {task.node_id: task for task in reversed(self.ended)}
        return [task for task in last.values() if task.files_state is not None]
