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
    """Of a rollout, its id; empty: several objects of the kind."""


class Fix(TypedDict):
    """A command that fixes a finding, and when it is the right one."""

    when: str
    command: str


class Finding(TypedDict):
    """Something that is unhealthy or weak, with the reason and the next step."""

    level: Literal["weak", "unhealthy"]
    why: str
    objects: NotRequired[list[FindingObject]]
    fixes: NotRequired[list[Fix]]
    """Beyond the commands in `why`; only for a caller who may run them."""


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
    advice: NotRequired[list[str]]
    """Optional settings that would make this cluster safer; nothing is wrong without them."""


@operation("GET", "/v1/status")
def read_status() -> Status:
    """Show managers, leader, engine, agents, and every known problem."""
