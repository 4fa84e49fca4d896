"""API operations on secret versions and database credentials that a restored backup lacks."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class HeldVersion(TypedDict):
    """A lost version on one node: the node holds it, but the restored backup does not."""

    node: str
    version: int
    services: list[str]
    admitted: bool


class LostSecret(TypedDict):
    """A secret or config that has lost versions, with its status and advice on what to do."""

    secret: str
    secret_id: str
    versions: list[int]
    nodes: list[str]
    outcome: str
    detail: str
    config: bool
    held: list[HeldVersion]


class NewDelivery(TypedDict):
    """A preview of the files that a node will get when it is admitted after a restore.

    The preview covers one service, and lists only files that the node does not have yet. If
    `reported` is false, the manager does not know which files the node has, and lists them all.
    Each entry of `secrets` has the form NAME:VERSION.

    If `placed` is false, the service does not run on the node now, but might be placed there later.
    """

    node: str
    service: str
    secrets: list[str]
    configs: list[str]
    certificate: bool
    placed: bool
    reported: bool


class LostList(TypedDict):
    """A report on lost versions: versions that nodes have, but that the restored backup lacks.

    `lost` is based on reports from the nodes. The nodes in `not_reported` have sent no report. The
    nodes in `incomplete` have more versions than `lost` shows.

    After a restore, each node waits until an admin admits it. `waiting` lists these nodes, and
    `new` lists the files that they will then get. A waiting node is also in `ahead` if it has seen
    newer data than the store has.

    `old_passwords` lists further secrets, not in `lost`, whose stored password may be out of date:
    a hook may have changed the password after the backup.

    `restored` says whether the store was ever restored, recovered or migrated. `paused` says
    whether rotations are paused.
    """

    lost: list[LostSecret]
    not_reported: list[str]
    incomplete: list[str]
    restored: bool
    paused: bool
    waiting: list[str]
    ahead: list[str]
    new: list[NewDelivery]
    old_passwords: list[str]


class Discard(Body):
    """A request to discard lost versions.

    Each entry of `secrets` is NAME, NAME:VERSION or a secret's id. `all` selects every lost version
    instead. `node` limits the request to one node; if empty, every node is affected.
    """

    secrets: Sequence[str] = ()
    all: bool = False
    node: str = ""


class Discarded(TypedDict):
    """The lost versions that a request discarded, and the lost versions that remain."""

    discarded: list[LostSecret]
    lost: list[LostSecret]


class Resumed(Written):
    """The response to a request to resume rotations: whether they had been paused."""

    was_paused: bool


class LostCredential(TypedDict):
    """A PostgreSQL role that can still log in, but that no stored secret version refers to.

    For example, a hook created the role after the backup was made. `credential` is the role's name,
    or empty if the PostgreSQL server could not be queried.
    """

    secret: str
    hook: str
    credential: str
    detail: str
    open_sessions: NotRequired[int]


class LostCredentialList(TypedDict):
    """The PostgreSQL roles that belong to no secret version in the restored store."""

    credentials: list[LostCredential]


class Revocation(Body):
    """A request to revoke the PostgreSQL role whose name is `credential`."""

    credential: str


@operation("GET", "/v1/lost-versions")
def list_lost_versions() -> LostList:
    """List the versions that nodes have, but that the restored store lacks.

    Each node reports its versions of secrets and configs, even before an admin has admitted the
    node. A reported version also counts as lost if it exists in the store, but is not assigned to
    the reporting node.
    """


@operation("POST", "/v1/lost-versions/rotate")
def rotate_lost_versions() -> LostList:
    """Rotate each secret that has both a lost version and a rotation schedule.

    Lost versions on nodes that are not admitted yet are ignored. The response is the same as for
    `GET /v1/lost-versions`.
    """


@operation("POST", "/v1/lost-versions/discard")
def discard_lost_versions(*, body: Discard) -> Discarded:
    """Let nodes replace their lost versions with the versions in the store."""


@operation("POST", "/v1/lost-versions/resume")
def resume_rotations() -> Resumed:
    """Resume the scheduled rotations and hooks that a restore paused."""


@operation("GET", "/v1/lost-credentials")
def list_lost_credentials() -> LostCredentialList:
    """List the PostgreSQL roles that belong to no stored secret version.

    The roles are found by the PostgreSQL hooks of the manager that handles the request.
    """


@operation("POST", "/v1/lost-credentials/revoke")
def revoke_lost_credential(*, body: Revocation) -> LostCredential:
    """Revoke a PostgreSQL role that belongs to no stored secret version.

    A hook created the role for a secret, and tasks might still log in with it. So the request is
    refused until all tasks that use the secret have a version from after the restore.
    """
