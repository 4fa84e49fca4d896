"""The status of the cluster."""

from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import operation
from strongroom.cluster.protocol.api.managers import Manager


class FindingObject(TypedDict):
    """An object, such as a secret or node, affected by a problem in the status report."""

    kind: str
    """The type of the affected object.

    It is `secret`, `service`, `node`, `rollout`, `team`, `operator` or `cluster`. Problems with
    managers, encryption keys and backups use `cluster`.
    """
    name: str
    """The name of the affected object, or the id if the object is a rollout.

    Empty if the problem affects several objects of the same `kind`.
    """


class Fix(TypedDict):
    """A command that fixes a reported problem. `when` describes the case in which to use it."""

    when: str
    command: str


class Finding(TypedDict):
    """A fault or security weakness in the status report, with its cause and what to do."""

    level: Literal["weak", "unhealthy"]
    why: str
    """The complete message, which joins the fields `problem`, `step` and `see`."""
    code: NotRequired[str]
    """A machine-readable code for the type of problem.

    The API reference lists the codes. Future releases may add codes.
    """
    problem: NotRequired[str]
    """A description of what is wrong. Present whenever `code` is present."""
    step: NotRequired[str]
    """Advice on what to do about the problem, with commands enclosed in backquotes.

    No advice is given here if the field `problem` or `fixes` already has it.
    """
    see: NotRequired[str]
    """A command that shows more details about the problem."""
    objects: NotRequired[list[FindingObject]]
    fixes: NotRequired[list[Fix]]
    """Commands that fix the problem and that the caller is allowed to run.

    Commands that the message `why` already mentions are omitted.
    """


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
    """Secrets that must be replaced for the same reason and in the same way."""

    reason: str
    """Why the secrets must be replaced; the same text as each secret's `must_rotate`."""
    secrets: list[str]
    fixes: list[Fix]
    """The commands that replace the first secret in `secrets`."""


class Exposure(TypedDict):
    """The exposed secrets, grouped by why and how they must be replaced.

    The status report also warns about them with the code `secret_exposed`, but those warnings do
    not name every secret.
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

    A field is null if a stored record that is needed to compute it is damaged.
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
    """The status of the cluster as one manager sees it, with expiring secrets and advice.

    `expiring` covers only secrets that the caller may see. `nodes` maps each node state to the
    number of nodes in that state. A field is null if a stored record that is needed to compute it
    is damaged.
    """

    expiring: list[ExpiringVersion]
    exposed: NotRequired[Exposure]
    """The secrets that a thief may know. Absent if the caller may see no such secret."""
    advice: NotRequired[list[str]]
    """Optional settings that would make this cluster safer; nothing is wrong without them."""


@operation("GET", "/v1/status")
def read_status() -> Status:
    """Show managers, leader, engine, agents, and every known problem."""
