"""Operations on versions and database credentials that a restored backup does not contain."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class HeldVersion(TypedDict):
    """A lost version on one node, by the node's own report."""

    node: str
    version: int
    services: list[str]
    admitted: bool


class LostSecret(TypedDict):
    """A secret or config with lost versions, its state and the next step."""

    secret: str
    secret_id: str
    versions: list[int]
    nodes: list[str]
    outcome: str
    detail: str
    config: bool
    held: list[HeldVersion]


class NewDelivery(TypedDict):
    """What a node that waits for admission would newly get for one service; secrets as
    NAME:VERSION. Without `placed`, the node may get a task once it is ready. Without `reported`,
    it is not known what the node has, and everything is listed."""

    node: str
    service: str
    secrets: list[str]
    configs: list[str]
    certificate: bool
    placed: bool
    reported: bool


class LostList(TypedDict):
    """The lost versions, the nodes that have not reported or reported more than is listed, whether
    the store was ever restored, recovered or migrated, and whether rotations are paused. `waiting`
    has the nodes that wait for admission, `ahead` those of them that claim that the store went back
    in time, and `new` what they would newly get. `old_passwords` has the other secrets whose hook
    may have replaced their value after the backup."""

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
    """The lost versions to discard: secrets as NAME, NAME:VERSION or id, or all; on one node, or
    on every node."""

    secrets: Sequence[str] = ()
    all: bool = False
    node: str = ""


class Discarded(TypedDict):
    """What was discarded, and what is still listed."""

    discarded: list[LostSecret]
    lost: list[LostSecret]


class Resumed(Written):
    """Whether rotations were paused."""

    was_paused: bool


class LostCredential(TypedDict):
    """A PostgreSQL role that can log in and belongs to no stored version. The role is empty if the
    server could not be asked."""

    secret: str
    hook: str
    credential: str
    detail: str
    open_sessions: NotRequired[int]


class LostCredentialList(TypedDict):
    """Credentials of lost versions."""

    credentials: list[LostCredential]


class Revocation(Body):
    """The role to revoke."""

    credential: str


@operation("GET", "/v1/lost-versions")
def list_lost_versions() -> LostList:
    """List the secrets and configs of which nodes have versions that this restored store lacks or
    does not assign to them, by the nodes' own reports; also before they are admitted."""


@operation("POST", "/v1/lost-versions/rotate")
def rotate_lost_versions() -> LostList:
    """Rotate the listed secrets that have a schedule, as far as admitted nodes report them, and
    return the list."""


@operation("POST", "/v1/lost-versions/discard")
def discard_lost_versions(*, body: Discard) -> Discarded:
    """Let nodes drop lost versions, and take what the store assigns to them."""


@operation("POST", "/v1/lost-versions/resume")
def resume_rotations() -> Resumed:
    """End the pause of schedules and hooks that a restore began."""


@operation("GET", "/v1/lost-credentials")
def list_lost_credentials() -> LostCredentialList:
    """List the roles that this manager's PostgreSQL hooks find, and that no stored version has."""


@operation("POST", "/v1/lost-credentials/revoke")
def revoke_lost_credential(*, body: Revocation) -> LostCredential:
    """Revoke such a role, if every task of its secret has a version that was created since the
    restore."""
