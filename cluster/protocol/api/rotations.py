"""API operations that rotate secrets to generated values, on request or on a schedule.

After a rotation, a hook may still have to revoke the old version. These operations also show and
cancel such pending revocations.
"""

from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation
from strongroom.cluster.protocol.api.hooks import LoginGap
from strongroom.cluster.protocol.api.labels import ReadOnceWarning
from strongroom.cluster.protocol.api.rollouts import WAIT_LIMIT_S, FailureActionName
from strongroom.cluster.protocol.api.usage import LeakWarnings


class ScheduleDraft(Body):
    """A request to set or change a secret's rotation schedule. Null fields change nothing."""

    every_s: float | None = None
    """The time between rotations; 0 means that the secret rotates only on request."""
    generator: str | None = None
    length: int | None = None
    hook: str | None = None
    """The name of the hook to call in each rotation; an empty string removes the hook."""


class RotationDraft(Body):
    """Options for one rotation: how to generate the secret's new value and roll it out.

    Omitted fields default to the settings of the secret and of the services that use it.
    """

    generator: str = ""
    """If empty, that of the secret's schedule, or else its `generated_as`."""
    length: int = 0
    overlap_s: float | None = None
    """How long the previous version stays valid.

    0 makes the rotation urgent, which also ends the overlaps left from earlier rotations.
    """
    on_failure: FailureActionName | None = None


class Schedule(TypedDict):
    """How and when a secret gets its next value."""

    every_s: float
    generator: str
    length: int
    hook: str
    next_at: str | None


class ScheduleChanged(Written, ReadOnceWarning, LoginGap):
    """The response to a change of a secret's rotation schedule.

    The change may have removed a hook that had not finished revoking old versions. That hook is
    still called for those versions, which `revocations_owed` lists.
    """

    name: str
    schedule: NotRequired[Schedule | None]
    revocations_owed: NotRequired[list[int]]
    former_hooks: NotRequired[list[str]]


class LoginCheck(TypedDict):
    """Whether a hook tested the new password by logging in.

    If `checked` is false, `reason` says why there was no test.
    """

    checked: bool
    reason: str


class Rotation(TypedDict):
    """The progress of one rotation of a secret.

    `operation` is the rotation's id. Until the rotation starts, `step` is `queued` and all optional
    fields are absent.
    """

    operation: str
    step: str
    done: bool
    settled: bool
    """True if the rotation is done, or is only waiting for the overlap to end."""
    version: NotRequired[int | None]
    previous: NotRequired[int]
    hook: NotRequired[str]
    login: NotRequired[LoginCheck | None]
    attempts: NotRequired[int]
    next_try_at: NotRequired[str | None]
    failing: NotRequired[bool]
    error: NotRequired[str]
    rollout: NotRequired[str | None]
    started_at: NotRequired[str]
    started_by: NotRequired[str]
    finished_at: NotRequired[str | None]


class RotationStarted(Written, LeakWarnings, ReadOnceWarning, LoginGap):
    """The response to a request to rotate a secret: the rotation was started or queued."""

    name: str
    operation: str | None
    """The id of the secret's running rotation.

    If `queued` is true, this is an earlier rotation that must finish before the requested rotation
    can start. `step` then describes that earlier rotation too.
    """
    step: str
    queued: bool
    requested_operation: NotRequired[str | None]
    """The id of the requested rotation, whether it is running or queued.

    Null if the request was merged into the secret's next scheduled rotation.
    """
    requested_at: NotRequired[str]
    urgent: NotRequired[bool]
    reason: NotRequired[str]
    """Present if `step` is `queued` because the rotation would lock a program out."""


class RotationCancelled(Written):
    """A rotation that was cancelled, or is being rolled back."""

    name: str
    operation: str
    step: str
    queued: bool
    revocations_owed: NotRequired[list[int]]


class QueuedRotation(TypedDict):
    """A requested rotation that waits until the secret's running rotation has finished."""

    operation: str
    requested_at: str
    requested_by: str
    reason: NotRequired[str]
    """Present while the rotation waits because it would lock a program out. It says what to do."""


class Holder(TypedDict):
    """A service on a node that still uses a replaced version."""

    service: str
    node: str
    why: str
    """A code for the reason, such as `restarting`, `environment` or `node_down`."""
    programs: str
    """The programs or containers that have the version, for display; empty if unknown."""


class OwedRevocation(TypedDict):
    """A version that a hook must still revoke."""

    version: int
    hook: str
    state: str
    attempts: int
    due_at: str | None
    reason: str
    holders: NotRequired[list[Holder]]
    """In the state `held`, at most ten of the holders that the caller may see."""


class RevokedVersion(TypedDict):
    """A version that a hook has revoked."""

    version: int
    at: str
    checked: bool
    reason: str
    open_sessions: int | None


class RotationBacklog(TypedDict):
    """The rotation work that is still to be done for a secret.

    `queued` is a rotation that has not started yet. `revocations` lists the versions that a hook
    must still revoke, and `revoked` lists the versions that are already revoked.
    """

    queued: NotRequired[QueuedRotation | None]
    overdue: NotRequired[bool]
    revocations: NotRequired[list[OwedRevocation]]
    revoked: NotRequired[list[RevokedVersion]]
    other_passwords: NotRequired[list[str]]
    paused: NotRequired[str]
    """Present if a restore holds this work up. It says what ends the wait."""


class RotationStatus(RotationBacklog):
    """A secret's rotation schedule, and the progress of its rotations.

    `rotation` is the latest rotation, unless the request asked for another. `revocations` lists the
    versions that a hook must still revoke.
    """

    schedule: Schedule | None
    rotation: Rotation | None


class RevocationAbandoned(Written):
    """The response to cancelling a pending revocation: the secret's name and the version."""

    name: str
    abandoned: int


@operation("PUT", "/v1/secrets/{name}/schedule")
def schedule_secret(name: str, *, body: ScheduleDraft) -> ScheduleChanged:
    """Set or change a secret's schedule for rotations."""


@operation("DELETE", "/v1/secrets/{name}/schedule")
def unschedule_secret(name: str, *, hook: bool = False) -> ScheduleChanged:
    """Remove a secret's rotation schedule.

    A secret with a hook keeps that hook and its value generator, so that it can still be rotated on
    request. Set `hook` to remove them too.
    """


@operation("POST", "/v1/secrets/{name}/rotation", status=202)
def start_rotation(name: str, *, body: RotationDraft) -> RotationStarted:
    """Start to rotate a secret to a generated value.

    Options in the body override the settings of the secret's schedule. If another rotation is
    running, the new rotation may be queued.

    Set `overlap_s` to 0 for an urgent rotation. This also ends the overlap of all older versions
    that are still valid, and their revocations wait for no program or node.

    If the hook replaces an account's only password, any other rotation is refused while a program
    or node would be left with the old one.
    """


@operation("GET", "/v1/secrets/{name}/rotation")
def inspect_rotation(
    name: str, *, wait: Annotated[float, Bounds(ge=0, le=WAIT_LIMIT_S)] = 0.0, operation: str = ""
) -> RotationStatus:
    """Show a secret's rotation schedule, latest rotation and revocations.

    `operation` is the id of a rotation to show instead of the latest. With `wait`, the response is
    delayed until the new version is in place or the rotation has failed, for at most `wait`
    seconds.
    """


@operation("DELETE", "/v1/secrets/{name}/rotation")
def cancel_rotation(name: str) -> RotationCancelled:
    """Cancel a secret's running rotation."""


@operation("DELETE", "/v1/secrets/{name}/revocations/{version}")
def abandon_revocation(name: str, version: int) -> RevocationAbandoned:
    """Cancel the pending revocation of a secret version. The hook is not called."""
