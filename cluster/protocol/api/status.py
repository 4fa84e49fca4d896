"""The status of the cluster."""

from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import operation
from strongroom.cluster.protocol.api.managers import Manager


class FindingObject(TypedDict):
    """An object, such as a secret or node, affected by a problem in the status report."""

    kind: str
    """The type of the affected object.

    It is `secret`, `service`, `node`, `rollout`, `team`, `operator` or `cluster`. Problems with
    managers, encryption keys and backups use `cluster`. Only a finding's `cause` names a `manager`.
    """
    name: str
    """The name of the affected object, or the id if the object is a rollout.

    Empty if the problem affects several objects of the same `kind`.
    """


class Machines(TypedDict):
    """The machines on which a command must be typed."""

    kind: Literal["manager", "node"]
    names: list[str]
    """The names of the first such managers or nodes."""
    as_root: bool
    """Whether the command needs root there."""


class Cause(TypedDict):
    """The problem of which a finding is a consequence."""

    code: str
    """The code of the finding that reports the cause, or `failed_change`.

    The latter stands for the rotation or update that most likely made programs fail.
    """
    objects: list[FindingObject]
    """The nodes, the manager, or the rollout and what it changes, if the caller sees them."""


class Fix(TypedDict):
    """A command that fixes a problem in the status report.

    A problem can have several fixes. `when` says in which situation this command is the right
    choice.
    """

    when: str
    command: str
    on: NotRequired[Machines]
    """Where to type the command. Absent if it works wherever the caller's context does."""


class Finding(TypedDict):
    """A fault or security weakness in the status report, with its cause and what to do."""

    level: Literal["weak", "unhealthy"]
    why: str
    """The complete message for people: the texts of `problem`, `step` and `see` together."""
    code: NotRequired[str]
    """A machine-readable code for the type of problem.

    The API reference lists the codes. Future releases may add codes.
    """
    problem: NotRequired[str]
    """A description of what is wrong. Present whenever `code` is present."""
    step: NotRequired[str]
    """A sentence that tells the operator what to do next. Commands are in backquotes.

    It does not repeat advice from `problem` or `fixes`.
    """
    see: NotRequired[str]
    """A command that shows more details about the problem."""
    objects: NotRequired[list[FindingObject]]
    fixes: NotRequired[list[Fix]]
    """Commands that fix the problem, and that the caller is allowed to run.

    Commands that the message in `why` already mentions are not repeated here.
    """
    group: NotRequired[str]
    """Findings with the same group have one cause, and `strongroom status` shows them as one."""
    cause: NotRequired[Cause]
    """Absent if this finding is itself the cause, or if the caller may not see the change."""


class EngineSpace(TypedDict):
    """A storage engine's data size, size quota (0 if unlimited) and active alarms."""

    size_bytes: int
    quota_bytes: int
    alarms: list[str]


class Engine(EngineSpace):
    """The storage engine of the responding manager."""

    kind: str
    version: str


class ExpiringVersion(TypedDict):
    """A version of a secret that expires within a week, or has expired."""

    secret: str
    version: int
    expires_at: str
    expired: bool


class ExposedSecrets(TypedDict):
    """A group of secrets that a thief may know, and that therefore need new values.

    All secrets in a group were exposed for the same reason, and are fixed in the same way.
    """

    reason: str
    """Why the secrets must be replaced; the same text as each secret's `must_rotate`."""
    secrets: list[str]
    fixes: list[Fix]
    """Example commands that give a secret a new value, written for the group's first secret."""


class Exposure(TypedDict):
    """The secrets that a thief may know, grouped by cause and fix.

    This is the longer list behind the `secret_exposed` findings, which name only the first secrets.
    """

    groups: list[ExposedSecrets]
    more: int
    """The number of exposed secrets omitted because the list is limited to 1,000.

    Only secrets that the caller may see are counted.
    """
    hidden: int
    """The number of exposed secrets that the caller may not see."""


class ClusterSummary(TypedDict):
    """The status of the cluster as one manager sees it.

    If the manager cannot compute a field because of a damaged record, the field is null.
    """

    cluster_id: str | None
    trust_domain: str | None
    incarnation: str | None
    previous_incarnation: str | None
    manager: str
    lock: str
    leader: str | None
    managers: list[Manager]
    engine: Engine
    key_epoch: int
    format: int
    nodes: dict[str, int] | None
    secrets: int | None
    services: int | None
    sessions_here: int
    findings: list[Finding]


class Status(ClusterSummary):
    """The status of the cluster as one manager sees it.

    `expiring` lists the expiring secrets that are visible to the caller. `nodes` counts the nodes
    in each state. A field is null if it depends on a damaged record.
    """

    expiring: list[ExpiringVersion]
    exposed: NotRequired[Exposure]
    """The secrets that a thief may know. Absent if none of them is visible to the caller."""
    advice: NotRequired[list[str]]
    """Optional settings that would make this cluster safer; nothing is wrong without them."""


@operation("GET", "/v1/status")
def read_status() -> Status:
    """Show managers, leader, engine, agents, and every known problem."""
