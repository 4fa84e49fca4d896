"""The status of the cluster."""

from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import operation
from strongroom.cluster.protocol.api.managers import Manager


class FindingObject(TypedDict):
    """An object that a finding is about."""

    kind: str
    """`secret`, `service`, `node`, `rollout`, `team`, `operator`, or `cluster` for managers, keys
    and backups."""
    name: str
    """The object's name, or a rollout's id; empty if several objects of this kind are meant."""


class Fix(TypedDict):
    """A command that fixes a finding, and when it is the right one."""

    when: str
    command: str


class Finding(TypedDict):
    """Something that is unhealthy or weak, with the reason and the next step."""

    level: Literal["weak", "unhealthy"]
    why: str
    """`problem`, `step` and `see` in one sentence."""
    code: NotRequired[str]
    """What kind of finding it is; the API reference lists the codes. Later releases may add
    some."""
    problem: NotRequired[str]
    """What is wrong. Sent with every `code`."""
    step: NotRequired[str]
    """What to do, unless `problem` or `fixes` say it; commands stand in backquotes."""
    see: NotRequired[str]
    """A command that shows more."""
    objects: NotRequired[list[FindingObject]]
    fixes: NotRequired[list[Fix]]
    """Commands that fix the problem, other than those in `why`, if the caller may run them."""


class EngineSpace(TypedDict):
    """The size of an engine's data, its quota (0: none), and the alarms that it raised."""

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
    """The secrets of the findings with the code `secret_exposed`, which name only the first."""

    groups: list[ExposedSecrets]
    more: int
    """The number of exposed secrets that the caller may see, beyond the 1,000 that are listed."""
    hidden: int
    """The number of exposed secrets that the caller may not see."""


class ClusterSummary(TypedDict):
    """The cluster as one manager sees it. A field that depends on a damaged record is null."""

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
    """The cluster as one manager sees it, and the caller's secrets that expire. `nodes` has their
    number by state. A field that depends on a damaged record is null."""

    expiring: list[ExpiringVersion]
    exposed: NotRequired[Exposure]
    """The exposed secrets; absent unless the caller may see at least one."""
    advice: NotRequired[list[str]]
    """Optional settings that would make this cluster safer; nothing is wrong without them."""


@operation("GET", "/v1/status")
def read_status() -> Status:
    """Show managers, leader, engine, agents, and every known problem."""
