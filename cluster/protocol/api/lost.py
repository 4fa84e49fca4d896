"""API operations on secret versions and database credentials that a restored backup lacks."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class HeldVersion(TypedDict):
    """A version that a node reports having, but that the restored backup lacks."""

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
    """The new files that a node would get for one service if admitted after a restore.

    `secrets` has entries of the form NAME:VERSION. If `placed` is false, the service has no task on
    the node yet, but might get a task there later. If `reported` is false, the manager does not
    know which files the node has, and lists all of the service's files as new.
    """

    node: str
    service: str
    secrets: list[str]
    configs: list[str]
    certificate: bool
    placed: bool
    reported: bool


class LostList(TypedDict):
    """A report on the versions that nodes have, but that the restored backup lacks.

    `not_reported` lists the nodes that have not reported their versions. `incomplete` lists the
    nodes that reported more versions than `lost` shows. `restored` says whether the store was ever
    restored, recovered or migrated. `paused` says whether rotations are paused.

    `waiting` lists the nodes that an admin has yet to admit. `ahead` lists the waiting nodes that
    report having seen newer data than the store has. `new` lists the new files that the waiting
    nodes would get if admitted.

    `old_passwords` lists the secrets that are not in `lost`, but whose password a hook may have
    changed after the backup was made.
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
    """A PostgreSQL role that can log in, but belongs to no stored version of a secret.

    `credential` is the role's name, or empty if the PostgreSQL server could not be queried.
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

    The list covers secrets and configs. A version is also listed if the store has it, but does not
    assign it to that node. The data comes from the nodes' reports, even if a node is not admitted
    yet.
    """


@operation("POST", "/v1/lost-versions/rotate")
def rotate_lost_versions() -> LostList:
    """Rotate the secrets that have lost versions and a rotation schedule.

    A lost version counts only if its node has been admitted. The response is the same as for `GET
    /v1/lost-versions`.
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
