"""Managers: the list of them, the last steps of a join, removal, and the end of an upgrade."""

from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class LearnerRequest(Body):
    """A joining manager's request; `fresh` if it has no data, even if its member is known."""

    fresh: bool


class Unlocking(TypedDict):
    """What gives a manager its unlock key, and what its data are to thieves and to root."""

    by: str
    stolen_disk: str
    stolen_machine: str
    root: str


class ScheduledBackups(TypedDict):
    """The time of a manager's last good backup, and why the last attempt failed, if it did."""

    good_at: str | None
    error: str


class Manager(TypedDict):
    """A manager; `backup` is null if it has no schedule of backups."""

    id: str
    name: str
    state: str
    leader: bool
    api_address: str
    join_address: str
    joined_at: str
    unlocking: Unlocking
    backup: ScheduledBackups | None


class ManagerList(TypedDict):
    """Managers, by name."""

    managers: list[Manager]


class EngineMembers(TypedDict):
    """The peer addresses of the engine's members by name, and whether the caller's was added."""

    added: bool
    initial_cluster: dict[str, str]


class PromotedManager(TypedDict):
    """The state of a manager whose engine member votes."""

    state: str


class RemovedManager(Written):
    """A manager that is being removed, and the number of those that stay."""

    id: str
    name: str
    state: str
    managers_left: int


class StoreFormat(TypedDict):
    """The store's format, and whether it had an older one."""

    format: int
    changed: bool


@operation("GET", "/v1/managers")
def list_managers() -> ManagerList:
    """List managers."""


@operation("POST", "/v1/managers/learner")
def add_learner(*, body: LearnerRequest) -> EngineMembers:
    """Add the calling manager's engine member as a learner."""


@operation("POST", "/v1/managers/promote")
def promote_manager() -> PromotedManager:
    """Make the calling manager's engine member a voter once it has caught up, and the manager
    active."""


@operation("DELETE", "/v1/managers/{name}")
def remove_manager(name: str) -> RemovedManager:
    """Remove a manager. Its certificate is refused at once, and its engine member is removed as
    soon as the engine allows it. Until then the list of managers shows it."""


@operation("POST", "/v1/upgrade/finish")
def finish_upgrade() -> StoreFormat:
    """Give the store the newest format, once every manager reads it."""
