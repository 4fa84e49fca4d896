"""API operations on secret versions and database credentials that a restored backup lacks."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation
from strongroom.cluster.protocol.api.rotations import Rotation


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
    """The new files that a node will get for one service when it is admitted after a restore.

    Secrets are listed as NAME:VERSION. `reported` is false if the node has not said which files it
    already has. All files are then listed.

    `placed` is false if the service has no task on the node yet, but might get one.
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

    `lost` is compiled from the nodes' reports. `not_reported` names the nodes that sent no report.
    `incomplete` names the nodes whose reports were truncated.

    `waiting` names the nodes that an admin has yet to admit. `new` previews the files that they
    will get. `ahead` names the waiting nodes that claim to have newer data than the store.

    A hook may also have changed a password since the backup without any node reporting it.
    `old_passwords` names the secrets that may be affected.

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
    rotations: NotRequired[dict[str, Rotation]]
    """The latest rotation of each secret that the request has named, if it has one."""
    not_started: NotRequired[list[str]]
    """The secrets whose rotation the request could not start. Their rows say why."""
    awaiting_admission: NotRequired[list[str]]
    """The secrets that the request left only because no node that reports them is admitted."""


class Discard(Body):
    """A request to discard lost versions.

    List them in `secrets` as NAME, NAME:VERSION or a secret's id. Alternatively, set `all` to
    discard every lost version. Set `node` to affect only that node.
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
    """A working PostgreSQL account (role) that belongs to no stored secret version.

    This happens after a restore, if a hook created the role after the backup. `credential` is the
    role's name. It is empty if the server could not be queried.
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
def list_lost_versions(*, rotations_of: str = "") -> LostList:
    """List the versions that nodes have, but that the restored store lacks.

    The list comes from the nodes' own reports, including nodes that are not admitted yet. A restore
    can also lose the fact that a node should have a version. Such versions are listed too.

    `rotations_of` names secrets, separated by commas. A client follows their rotations by it, since
    a secret leaves the list before its rotation has ended.
    """


@operation("POST", "/v1/lost-versions/rotate")
def rotate_lost_versions() -> LostList:
    """Rotate each secret that has both a lost version and a rotation schedule.

    Only reports from admitted nodes are trusted for this purpose. The response is the same as for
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

    Tasks might still log in with the role, so rotate its secret first. The request is refused until
    all of that secret's tasks have a version from after the restore.
    """
