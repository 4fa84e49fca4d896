"""The admin socket's API, with which root initializes, unlocks or recovers a manager."""

from collections.abc import Iterator, Sequence
from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation
from strongroom.cluster.protocol.api.enrolment import Enrolment, OperatorEnrolment
from strongroom.cluster.protocol.api.managers import Unlocking
from strongroom.cluster.protocol.api.rights import Right
from strongroom.cluster.protocol.api.status import ClusterSummary, EngineSpace


class InitRequest(Body):
    """A request to create a cluster.

    `node_ttl_s` and `service_ttl_s` are the lifetimes of node and service certificates.
    `service_ids` is the range of uids and gids for services, as FIRST-LAST.
    """

    unlock_key: str
    engine: str
    trust_domain: str
    operator: str
    csr: bytes
    node_ttl_s: float = 86_400.0
    service_ttl_s: float = 3_600.0
    service_ids: str | None = None


class JoinRequest(Body):
    """A request to join this manager to a cluster.

    `managers` lists the join addresses (host:port) of the cluster's existing managers.
    """

    unlock_key: str
    token: str
    managers: Sequence[str]


class UnlockRequest(Body):
    """The key that unlocks this manager."""

    unlock_key: str


class RenewRequest(Body):
    """A request by root to renew the certificate of the operator called `name`.

    `authority` is an optional safeguard against using the wrong cluster. It is a CA certificate,
    and the manager refuses if it belongs to a different cluster.
    """

    name: str
    csr: bytes
    authority: bytes = b""


class RestoreRequest(Body):
    """A request to restore the previously uploaded backup.

    `unlock_key` will unlock the restored cluster. By default it also decrypts the backup. To
    decrypt with a different key, set `recovery_key` or `old_unlock_key`.

    `new_authorities` replaces all of the cluster's keys. It requires a new `unlock_key`.
    """

    unlock_key: str
    engine: str
    operator: str
    csr: bytes
    recovery_key: str = ""
    new_authorities: bool = False
    old_unlock_key: str = ""


class MigrateRequest(Body):
    """A request to move the cluster's records to the storage engine named in `to`."""

    to: str


class RecoverRequest(Body):
    """A request to continue with this manager alone after a loss of quorum.

    `data_may_be_lost` must be true, to accept the loss of writes that only the other managers had.
    Operators and nodes then have no access until they are admitted; `await_admission` is ignored.
    """

    data_may_be_lost: bool
    await_admission: bool = True


class LocalStatus(TypedDict):
    """This manager's status, including the cluster's status if the manager is serving."""

    name: str
    state: str
    step: str
    ready: bool
    reason: str
    unlocks_by_itself: bool
    unlocking: Unlocking
    not_unlocked_because: str
    cluster: NotRequired[ClusterSummary]
    not_upgraded_because: NotRequired[str]


class MemberCheck(TypedDict):
    """The result of one check that `strongroom doctor` runs on the cluster's managers."""

    name: str
    strength: str
    detail: str


class MemberCheckList(TypedDict):
    """The results of the checks that `strongroom doctor` runs on the cluster's managers."""

    checks: list[MemberCheck]


class NewUnlockKey(TypedDict):
    """A newly generated unlock key that is not in use yet."""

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
    """A node in a restored backup. The node has no access until it is admitted."""

    name: str
    labels: dict[str, str]


class RestoredOperator(RestoredNode):
    """An operator in a restored backup, who has no access until added to the cluster again."""

    role: str


class Restored(TypedDict):
    """The result of a restore, sent just before the final progress report.

    `as_of` is the backup's creation time in Unix seconds. `reply` has the first operator's new
    certificate.

    The three lists show the access that the restore disabled until an admin approves it again.
    `rights` covers permissions such as teams' grants.
    """

    reply: FirstOperator
    as_of: float
    nodes: list[RestoredNode]
    operators: list[RestoredOperator]
    rights: list[Right]


class Review(TypedDict):
    """The state of access after a quorum recovery, for an admin to review.

    `unlock_keys` lists what still works, and `operators` is always empty. `rights` and
    `waiting_nodes` list what is disabled until it is admitted, such as a team's members.
    """

    rights: list[Right]
    operators: list[str]
    unlock_keys: list[str]
    waiting_nodes: list[str]


class Step(TypedDict, total=False):
    """One progress report in a streamed response. `done` is true in the final report."""

    step: str
    detail: str
    done: bool
    review: Review


class LostQuorum(TypedDict):
    """The state of a cluster that has lost its quorum, as this manager sees it.

    `voters` lists the addresses of all voting etcd members, as host:port. `unreachable` lists the
    voters that do not respond. `own` is this manager's address. `revision` is the newest revision
    in its data, or 0 if unknown.
    """

    own: str
    voters: list[str]
    unreachable: list[str]
    revision: int


@operation("GET", "/admin/status", listener="admin")
def read_local_status() -> LocalStatus:
    """Show this manager's state."""


@operation("GET", "/admin/doctor", listener="admin")
def check_members() -> MemberCheckList:
    """Check the cluster's certificate expiry dates, and each manager's clock and certificate."""


@operation("POST", "/admin/unlock-key", listener="admin")
def generate_unlock_key(*, engine: str = "sqlite") -> NewUnlockKey:
    """Generate an unlock key.

    The client saves the key before creating or joining a cluster. The request fails if the storage
    engine `engine` cannot be used on this manager.
    """


@operation("POST", "/admin/init", listener="admin")
def create_cluster(*, body: InitRequest) -> NewCluster:
    """Create a cluster with this manager as its first member."""


@operation("POST", "/admin/join", listener="admin")
def join_cluster(*, body: JoinRequest) -> Iterator[Step]:
    """Join this manager to a cluster."""


@operation("POST", "/admin/unlock", listener="admin")
def unlock_manager(*, body: UnlockRequest) -> Iterator[Step]:
    """Unlock this manager.

    The response streams progress reports until a majority of the managers is unlocked.
    """


@operation("POST", "/admin/operator-renew", listener="admin")
def renew_operator(*, body: RenewRequest) -> OperatorEnrolment:
    """Renew an operator's certificate as root on the manager's machine."""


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
    """Upload one chunk of a backup file for a restore.

    The chunk has at most 1 MiB, and starts at byte offset `at`. `number` is 0 for the full backup,
    and 1, 2, ... for its increments.

    The other parameters let the manager check its disk space at the first chunk. `engine` is the
    storage engine to use. `file_bytes` is the total upload size, and `export_bytes` is the size of
    the audit exports within it.
    """


@operation("POST", "/admin/restore", listener="admin")
def restore_backup(*, body: RestoreRequest) -> Iterator[Step | Restored]:
    """Restore the uploaded backup. This manager must not have any data yet."""


@operation("POST", "/admin/migrate", listener="admin")
def migrate_store(*, body: MigrateRequest) -> Iterator[Step]:
    """Migrate a single manager's store from SQLite to etcd.

    The migration continues if the client disconnects.
    """


@operation("GET", "/admin/lost-quorum", listener="admin")
def inspect_lost_quorum() -> LostQuorum:
    """Show the unreachable managers and this manager's newest revision.

    Use this before a quorum recovery. The request fails if the cluster has a quorum.
    """


@operation("POST", "/admin/recover-quorum", listener="admin")
def recover_quorum(*, body: RecoverRequest) -> Iterator[Step]:
    """Make this manager the only member after a permanent loss of quorum.

    The recovery continues if the client disconnects.
    """


@operation("POST", "/admin/recover-space", listener="admin")
def recover_space() -> EngineSpace:
    """Free space in this manager's full storage engine, so that writes work again."""
