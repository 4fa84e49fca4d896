"""API operations that list and remove managers, complete their joins, and finish an upgrade."""

from typing import Annotated, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation


class LearnerRequest(Body):
    """A joining manager's request to be added to etcd as a learner (non-voting member).

    `fresh` means that the manager has no etcd data on its disk. Without data, it cannot resume an
    earlier attempt to join.
    """

    fresh: bool


class Unlocking(TypedDict):
    """How a manager is unlocked, and how well that protects the manager's data.

    `by` says where the unlock key comes from. The other fields describe the protection against
    three threats: a stolen disk, a stolen machine, and an intruder with root access. The value
    `sealed` assumes that no unlock key was ever written to the manager's disk.
    """

    by: str
    stolen_disk: str
    stolen_machine: str
    root: str


class ScheduledBackups(TypedDict):
    """The status of a manager's scheduled backups.

    `good_at` is the time of the last successful backup. `error` says why the latest attempt failed,
    and is empty after a success.
    """

    good_at: str | None
    error: str


class Manager(TypedDict):
    """A manager's identity, addresses and status.

    `backup` is null if the manager makes no scheduled backups.
    """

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
    """The cluster's managers, sorted by name."""

    managers: list[Manager]


class EngineMembers(TypedDict):
    """The members of the etcd cluster, as returned to a joining manager.

    `initial_cluster` maps each member's name to its peer address. `added` says whether this request
    added the joining manager as a member.
    """

    added: bool
    initial_cluster: dict[str, str]


class PromotedManager(TypedDict):
    """The state of a joining manager after it has become a voting member of etcd."""

    state: str


class RemovedManager(Written):
    """A manager that is being removed, and the number of managers that remain."""

    id: str
    name: str
    state: str
    managers_left: int


class StoreFormat(TypedDict):
    """The version of the store's data format, and whether this request upgraded the format."""

    format: int
    changed: bool


@operation("GET", "/v1/managers")
def list_managers() -> ManagerList:
    """List managers."""


@operation("POST", "/v1/managers/learner")
def add_learner(*, body: LearnerRequest) -> EngineMembers:
    """Add the calling manager to etcd as a learner (non-voting member)."""


@operation("POST", "/v1/managers/promote")
def promote_manager() -> PromotedManager:
    """Make the calling manager a voting member of etcd, and mark it as active.

    The request succeeds only after the manager's etcd has caught up with the leader.
    """


@operation("DELETE", "/v1/managers/{name}")
def remove_manager(name: str, *, wait: Annotated[float, Bounds(ge=0)] = 0.0) -> RemovedManager:
    """Remove a manager.

    The manager's certificate is refused at once. The manager is removed from the etcd cluster as
    soon as etcd allows, and remains in the list of managers until then.

    A removed manager stops, so it cannot be asked afterwards. If a manager is asked to remove
    itself, it delays its response for up to `wait` seconds, until the state is `removed`. That is
    meant for the admin socket.
    """


@operation("POST", "/v1/upgrade/finish")
def finish_upgrade() -> StoreFormat:
    """Upgrade the store to the newest format, if all managers support it."""
