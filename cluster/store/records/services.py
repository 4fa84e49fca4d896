"""The records of services and their tasks, with the desired and the reported state.

A secret is sent to a node only if a program there needs it. Three records track this. Each comes
from a different source, and none contains a secret value:

    ServiceRecord      an operator's settings (the *spec*): which secrets, as which files, where
    TaskRecord         a manager's decision that the service runs on one node
    TaskStatusRecord   the report of that node's agent: which versions it has mounted

Rollouts and `service ps` compare the agent's report with the other two records. A
`TaskHistoryRecord` lists the tasks that have ended, each with its node, end time and reason.
"""

from collections.abc import Iterable
from enum import IntEnum, StrEnum

import msgspec

from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, TaskId, VersionNumber
from strongroom.cluster.protocol.notices import Notice
from strongroom.cluster.protocol.task_states import NoticeCode
from strongroom.cluster.store.records.kinds import Kind, Record


class LeaseLoss(StrEnum):
    """What a node does with a file when its lease expires."""

    KEEP = "keep"
    WIPE = "wipe"


class OnChange(msgspec.Struct, frozen=True):
    """How the agent notifies a service of a changed file: a signal or a command."""

    signal: str = ""
    """The signal, such as "HUP", to send to the process that `strongroom-agent exec` started."""
    command: tuple[str, ...] = ()
    """The command to run when a secret file changes. It runs with the service's uid and gid."""
    timeout_s: float = 10.0


class SecretReference(msgspec.Struct, frozen=True):
    """A service's reference to a secret or config, which is delivered as a file.

    If `previous` is set, a second file holds the previous version.
    """

    secret_id: SecretId
    source: str
    """The name that the secret or config had when the reference was made."""
    target: str
    """The name of the file in which the service gets the secret or config."""
    uid: int | None = None
    gid: int | None = None
    mode: int = 0o440
    version: VersionNumber | None = None
    """The pinned version, or None to follow the primary version."""
    on_lease_loss: LeaseLoss = LeaseLoss.KEEP
    lease_s: float | None = None
    """How long the node keeps the file after the last renewal of its lease.

    This applies only if `on_lease_loss` is "wipe". None means the node's default lease.
    """
    previous: bool = False
    """Whether the service also gets the previous version, in the file `TARGET.previous`.

    That version is delivered only while it is active.
    """
    config: bool = False
    """Whether this reference is to a config. Configs and secrets have separate namespaces."""

    @property
    def targets(self) -> tuple[str, ...]:
        """The reference's file names: `target`, plus `TARGET.previous` if `previous` is set."""
        return (self.target, f"{self.target}.previous") if self.previous else (self.target,)


def inserted_reference(
    references: Iterable[SecretReference], name: str, *, config: bool = False
) -> SecretReference | None:
    """Return the service's reference that a template's placeholder `name` refers to, or None.

    A reference with that file name is preferred to a reference with that source name. The search
    covers configs if `config` is true, and secrets otherwise.
    """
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
    """How long a rollout pauses between updating one group of tasks and the next."""
    canary: int = 0
    """Number of tasks that get the change first."""
    monitor_s: float = 0.0
    """How long a task must stay healthy after the change."""
    patience_s: float = 60.0
    """How long a task may take to apply the change before it counts as failed."""
    on_failure: FailureAction = FailureAction.PAUSE


class Health(msgspec.Struct, frozen=True):
    """The settings of a service's health check.

    Exactly one of the fields `command`, `url` and `process` is set, and selects the type of check.
    """

    command: tuple[str, ...] = ()
    """The health check command, for which exit status 0 means healthy.

    It runs on the node with the service's uid and gid.
    """
    url: str = ""
    """The loopback http URL that the agent fetches; a 2xx or 3xx status means healthy."""
    process: bool = False
    """If true, a task is healthy while the program started by `strongroom-agent exec` runs."""
    interval_s: float = 1.0
    timeout_s: float = 5.0
    retries: int = 3
    replace_after_s: float = 0.0
    """How long a task may be unhealthy before it moves to another node; 0: no limit."""


class ServiceSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A service's settings: which secrets it gets, where it runs, and how it is updated."""

    references: tuple[SecretReference, ...] = ()
    constraints: tuple[str, ...] = ()
    """The conditions that a node must meet to get a task, such as `node.labels.KEY==VALUE`."""
    placement_prefs: tuple[str, ...] = ()
    """The preferences for placing new tasks.

    For example, `spread=node.labels.KEY` spreads tasks evenly over the values of a node label.
    """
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
    """Whether nodes keep the service's last lines of output in memory, for `service logs`."""
    account: str = ""
    """The Unix account that the service runs as, instead of `uid` and `gid`; set by an admin."""
    own_ids: bool = False
    """Whether `uid` and `gid` are from the range that the cluster reserves for services.

    If so, a node refuses to mount the service when a local account has these ids, because that
    account could read the files. An existing mount is not removed.
    """


class SpecResult(IntEnum):
    """How a service did with a spec. A greater value is a better spec to roll back to."""

    FAILED = -1
    UNKNOWN = 0
    WORKED = 1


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
    """The id of the request that set the current spec; empty if a manager set it automatically."""
    previous_result: SpecResult = SpecResult.UNKNOWN
    """How the service did with `previous_spec`. See `control.rules.rollouts.good_settings`."""
    kept_spec_number: int | None = None
    """The number of `previous_spec`, if the last update kept it in place of the replaced spec."""
    is_restored: bool = False
    """Whether a rollback has returned to the current spec from one that did worse."""


class TaskState(StrEnum):
    """The desired state of a task, as set by the manager that places tasks."""

    RUNNING = "running"
    SHUTDOWN = "shutdown"


class TaskRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The assignment of a service to a node. The id comes from `task_id()`.

    A service has at most one task on each node.
    """

    kind = Kind.TASK
    service_id: ServiceId
    node_id: NodeId
    state: TaskState
    created_at: float
    reason: str = ""
    """Why the task was placed on this node, for `service ps`."""
    renewed_in: str = ""
    """The latest step of a CA rotation during which the task got a certificate."""
    replaces: NodeId | None = None
    """The node whose task this one replaces, if that task ended because the node was down."""


def task_id(service_id: ServiceId, node_id: NodeId) -> TaskId:
    """Return the id of a service's task on a node."""
    return TaskId(f"{service_id}.{node_id}")


def new_task(
    service_id: ServiceId,
    node_id: NodeId,
    now_s: float,
    reason: str,
    replaces: NodeId | None = None,
) -> TaskRecord:
    """Return the record for a new task of a service on a node."""
    return TaskRecord(
        id=task_id(service_id, node_id),
        service_id=service_id,
        node_id=node_id,
        state=TaskState.RUNNING,
        created_at=now_s,
        reason=reason,
        replaces=replaces,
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
    """The digests of each container's image, as far as the node reported them."""
    is_fixed: bool | None = None
    """True if the volume's containers never get new secret values while they run.

    This happens if a wrapper program reads the files once, at startup, and nothing restarts the
    container after a change. None if unknown.
    """
    restarts_at_renewal: bool = False
    """Whether each renewal of the service's certificate restarts running containers."""


class HeldVersion(msgspec.Struct, frozen=True):
    """A replaced version that programs of a task still have; see `wire.HeldVersion`."""

    secret_id: str
    version: int
    programs: str


class TaskStatusRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The agent's last report about a task; id is the task's id.

    Used by `service ps` and by rollouts.
    """

    kind = Kind.TASK_STATUS
    spec_number: int
    """The number of the last spec that the agent applied."""
    mounted: tuple[MountedVersion, ...] = ()
    error: str = ""
    """Why the agent could not write the task's files.

    Like every message from an agent, the text may name the service's secrets. So it is shown only
    to operators who may see the service.
    """
    at: float
    healthy: bool | None = None
    """Whether the task passes its health check with the currently mounted versions.

    None if the service has no health check, or there is no result yet.
    """
    health_detail: str = ""
    health_at: float = 0.0
    on_change_error: str = ""
    """The detail of `notice`, for display. In old records, it is the notice's whole text."""
    volumes: tuple[TaskVolume, ...] = ()
    warning: str = ""
    """Why future updates of the task's files will fail, although the current files are fine."""
    fixed_programs: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    """The running programs that will not see a rotated value, keyed by program name.

    They have their secrets in environment variables, and nothing restarts them. Each value lists
    the exceptions: the service's files that are not in the program's environment.
    """
    certificate_invalid: bool = False
    """Whether the task's certificate is not valid by its node's clock."""
    notice_codes: tuple[NoticeCode, ...] = ()
    is_check_skipped: bool = False
    """Whether the task counts as healthy only because its node may not run the check."""
    held: tuple[HeldVersion, ...] = ()

    @property
    def notice(self) -> Notice:
        """Why the service's programs are not known to work with the mounted versions."""
        return Notice(self.notice_codes, self.on_change_error)


def with_notice(status: TaskStatusRecord, notice: Notice) -> TaskStatusRecord:
    """Return a copy of `status` with another notice."""
    return msgspec.structs.replace(status, notice_codes=notice.codes, on_change_error=notice.detail)


class EndedState(StrEnum):
    """How a task ended."""

    SHUTDOWN = "shutdown"
    """The node was connected when the task ended, so the node removes the task's files."""
    ORPHANED = "orphaned"
    """The node was disconnected when the task ended.

    The task's files may remain until the node reconnects or their lease expires.
    """


class FormerTaskState(StrEnum):
    """Whether a node still needs the files of a task that ended while the node was down.

    Source: ADR 0030.
    """

    ABSENT = "absent"
    RUNNING = "running"
    UNKNOWN = "unknown"
    TAKEN_OVER = "taken_over"
    CLOSED = "closed"

    def reason(self, node_name: str) -> str:
        """Return the `EndedTask.reason` text for this state, such as "node n1 is down"."""
        return f"node {node_name} {_FORMER_TASK_TEXTS[self]}"


_FORMER_TASK_TEXTS = {
    FormerTaskState.ABSENT: "is down",
    FormerTaskState.RUNNING: "was down, and keeps the files for a running program",
    FormerTaskState.UNKNOWN: "was down, and keeps files that a program may use",
    FormerTaskState.TAKEN_OVER: "was down, and a program on another node has taken over",
    FormerTaskState.CLOSED: "was down",
}


class EndedTask(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The state of a task when it ended."""

    node_id: NodeId
    node_name: str
    """The node's name, copied so that it can still be shown after the node is removed."""
    state: EndedState
    since: float
    ended_at: float
    reason: str
    unwell: bool = False
    """Whether the task ended because its health check failed for too long on the node."""
    files_state: FormerTaskState | None = None
    """Why the node may still need this ended task's files, or None if it does not need them."""

    def with_files_state(self, state: FormerTaskState) -> EndedTask:
        """Return a copy of this ended task with `state` as the state of its files."""
        is_over = state in {FormerTaskState.TAKEN_OVER, FormerTaskState.CLOSED}
        return msgspec.structs.replace(
            self, reason=state.reason(self.node_name), files_state=None if is_over else state
        )


class TaskHistoryRecord(Record, frozen=True, kw_only=True):
    """A service's recently ended tasks, newest first.

    The record has the same id as the service, and is removed with the service.
    """

    kind = Kind.TASK_HISTORY
    ended: tuple[EndedTask, ...] = ()

    def open_former_tasks(self) -> list[EndedTask]:
        """Return the ended tasks whose files may still be in use.

        Managers end a task when its node seems to be down, but the program may still be running
        there. Only the latest ended task of each node is considered.
        """
        last = {task.node_id: task for task in reversed(self.ended)}
        return [task for task in last.values() if task.files_state is not None]
