"""The admin socket, for root of a manager's machine: init, join, unlock, restore and recovery."""

from collections.abc import Iterator, Sequence
from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation
from strongroom.cluster.protocol.api.enrolment import Enrolment, OperatorEnrolment
from strongroom.cluster.protocol.api.managers import Unlocking
from strongroom.cluster.protocol.api.rights import Right
from strongroom.cluster.protocol.api.status import ClusterSummary, EngineSpace


class InitRequest(Body):
    """A cluster to create. `node_ttl_s` and `service_ttl_s` are the lifetimes of certificates;
    `service_ids` is the range of uids and gids for services, as FIRST-LAST."""

    unlock_key: str
    engine: str
    trust_domain: str
    operator: str
    csr: bytes
    node_ttl_s: float = 86_400.0
    service_ttl_s: float = 3_600.0
    service_ids: str | None = None


class JoinRequest(Body):
    """The cluster that this manager joins; `managers` are join listeners, as host:port."""

    unlock_key: str
    token: str
    managers: Sequence[str]


class UnlockRequest(Body):
    """The key that unlocks this manager."""

    unlock_key: str


class RenewRequest(Body):
    """The operator whose certificate local root renews. With `authority`, one that their context
    trusts, the manager of another cluster refuses."""

    name: str
    csr: bytes
    authority: bytes = b""


class RestoreRequest(Body):
    """How to restore the backup that was sent. `unlock_key` unlocks the restored cluster, and opens
    the backup unless `recovery_key` or `old_unlock_key` does. With `new_authorities` every key is
    replaced, and `unlock_key` must be a new one."""

    unlock_key: str
    engine: str
    operator: str
    csr: bytes
    recovery_key: str = ""
    new_authorities: bool = False
    old_unlock_key: str = ""


class MigrateRequest(Body):
    """The engine to move the store to."""

    to: str


class RecoverRequest(Body):
    """Confirms that data which only the lost managers had may be lost. With `await_admission`,
    operators and nodes have no access until they are admitted."""

    data_may_be_lost: bool
    await_admission: bool = False


class LocalStatus(TypedDict):
    """This manager's state and, while it serves, that of the cluster."""

    name: str
    state: str
    step: str
    ready: bool
    reason: str
    unlocks_by_itself: bool
    unlocking: Unlocking
    not_unlocked_because: str
    cluster: NotRequired[ClusterSummary]


class MemberCheck(TypedDict):
    """One result of `strongroom doctor`."""

    name: str
    strength: str
    detail: str


class MemberCheckList(TypedDict):
    """The checks of all managers."""

    checks: list[MemberCheck]


class NewUnlockKey(TypedDict):
    """A new unlock key, which nothing is sealed to yet."""

    unlock_key: str


class FirstOperator(Enrolment):
    """The certificate of the first operator of a new or restored cluster."""

    cluster_id: str
    name: str
    role: str


class NewCluster(FirstOperator):
    """The certificate of a new cluster's first operator, and the id of its first manager."""

    manager_id: str


class ReceivedSize(TypedDict):
    """The number of bytes of a file that the manager has received."""

    size: int


class RestoredNode(TypedDict):
    """A node of the backup, which waits for admission."""

    name: str
    labels: dict[str, str]


class RestoredOperator(RestoredNode):
    """An operator of the backup, who has to be added again."""

    role: str


class Restored(TypedDict):
    """The result of a restore, sent before its last step. `as_of` is in Unix seconds; `rights` are
    all suspended rights except those of nodes."""

    reply: FirstOperator
    as_of: float
    nodes: list[RestoredNode]
    operators: list[RestoredOperator]
    rights: list[Right]


class Review(TypedDict):
    """What a quorum recovery has suspended, and what it has left in force."""

    rights: list[Right]
    operators: list[str]
    unlock_keys: list[str]
    waiting_nodes: list[str]


class Step(TypedDict, total=False):
    """One line of progress; the last one has `done`."""

    step: str
    detail: str
    done: bool
    review: Review


class LostQuorum(TypedDict):
    """The engine's voters as host:port, and the newest revision in this one's data (0: unknown)."""

    own: str
    voters: list[str]
    unreachable: list[str]
    revision: int


@operation("GET", "/admin/status", listener="admin")
def read_local_status() -> LocalStatus:
    """Show this manager's state."""


@operation("GET", "/admin/doctor", listener="admin")
def check_members() -> MemberCheckList:
    """Check expiry dates, and the clocks and certificates of all managers."""


@operation("POST", "/admin/unlock-key", listener="admin")
def generate_unlock_key(*, engine: str = "sqlite") -> NewUnlockKey:
    """Return a new unlock key, if a store can be created on this engine; the client saves it before
    it creates or joins a cluster."""


@operation("POST", "/admin/init", listener="admin")
def create_cluster(*, body: InitRequest) -> NewCluster:
    """Create a cluster with this manager as its first."""


@operation("POST", "/admin/join", listener="admin")
def join_cluster(*, body: JoinRequest) -> Iterator[Step]:
    """Join this manager to a cluster."""


@operation("POST", "/admin/unlock", listener="admin")
def unlock_manager(*, body: UnlockRequest) -> Iterator[Step]:
    """Unlock this manager; the response continues until a majority is unlocked."""


@operation("POST", "/admin/operator-renew", listener="admin")
def renew_operator(*, body: RenewRequest) -> OperatorEnrolment:
    """Renew an operator's certificate as local root."""


@operation("POST", "/admin/backup", listener="admin")
def receive_backup(
    *,
    body: bytes,
    at: int,
    number: Annotated[int, Bounds(ge=0, le=10_000)] = 0,
    engine: str = "sqlite",
    file_bytes: Annotated[int, Bounds(ge=0, le=2**50)] = 0,
    export_bytes: Annotated[int, Bounds(ge=0, le=2**50)] = 0,
) -> ReceivedSize:
    """Receive a part of a backup, which begins at byte `at`, at most 1 MiB; a restore reads them.
    `number` is 0 for a whole backup, then counts its increments. `file_bytes` is the size of all
    files, `export_bytes` that of the audit exports in them; with these, the first part is refused
    if a restore onto `engine` does not fit on the disk."""


@operation("POST", "/admin/restore", listener="admin")
def restore_backup(*, body: RestoreRequest) -> Iterator[Step | Restored]:
    """Restore the backup that was sent into this empty manager."""


@operation("POST", "/admin/migrate", listener="admin")
def migrate_store(*, body: MigrateRequest) -> Iterator[Step]:
    """Move a single manager's store from SQLite to etcd. It continues if the client disconnects."""


@operation("GET", "/admin/lost-quorum", listener="admin")
def inspect_lost_quorum() -> LostQuorum:
    """Show this manager's data for the recovery of a lost quorum; an error if there is a quorum."""


@operation("POST", "/admin/recover-quorum", listener="admin")
def recover_quorum(*, body: RecoverRequest) -> Iterator[Step]:
    """Make a cluster of this manager alone, after the majority is permanently lost. It continues if
    the client disconnects."""


@operation("POST", "/admin/recover-space", listener="admin")
def recover_space() -> EngineSpace:
    """Free space in this manager's engine and accept writes again."""
