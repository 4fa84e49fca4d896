"""Rotations to values that a manager generates, their schedules, and revocations by hooks."""

from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation
from strongroom.cluster.protocol.api.labels import ReadOnceWarning
from strongroom.cluster.protocol.api.lockouts import LockoutWarnings
from strongroom.cluster.protocol.api.rollouts import WAIT_LIMIT_S, FailureActionName


class ScheduleDraft(Body):
    """A new or changed schedule; fields that are null stay as they are."""

    every_s: float | None = None
    """The time between rotations; 0 means that the secret rotates only on request."""
    generator: str | None = None
    length: int | None = None
    hook: str | None = None
    """The name of the hook; an empty string removes the hook."""


class RotationDraft(Body):
    """How the next value is made and rolled out; empty: as the secret and its services say."""

    generator: str = ""
    length: int = 0
    overlap_s: float | None = None
    """How long the previous version stays valid.

    0 makes the rotation urgent: it also ends the overlaps of earlier rotations.
    """
    on_failure: FailureActionName | None = None


class Schedule(TypedDict):
    """How and when a secret gets its next value."""

    every_s: float
    generator: str
    length: int
    hook: str
    next_at: str | None


class ScheduleChanged(Written, LockoutWarnings):
    """A secret's schedule after a change, and what is owed to a hook that it lost."""

    name: str
    schedule: NotRequired[Schedule | None]
    revocations_owed: NotRequired[list[int]]
    former_hooks: NotRequired[list[str]]


class LoginCheck(TypedDict):
    """Whether a hook tried a login, or why not."""

    checked: bool
    reason: str


class Rotation(TypedDict):
    """A rotation. One in the step `queued` has only the first four fields."""

    operation: str
    step: str
    done: bool
    settled: bool
    """Whether the rotation is done, or only waits for the end of the overlap."""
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


class RotationStarted(Written, ReadOnceWarning, LockoutWarnings):
    """A rotation that was requested."""

    name: str
    operation: str | None
    """The rotation's id.

    If the request is `queued`, this field and `step` describe the rotation that it waits for.
    """
    step: str
    queued: bool
    requested_operation: NotRequired[str | None]
    """The id of the rotation that fulfils the request; null for the next scheduled rotation."""
    requested_at: NotRequired[str]
    urgent: NotRequired[bool]


class RotationCancelled(Written):
    """A rotation that was cancelled, or is being rolled back."""

    name: str
    operation: str
    step: str
    queued: bool
    revocations_owed: NotRequired[list[int]]


class QueuedRotation(TypedDict):
    """A request that waits for the rotation before it."""

    operation: str
    requested_at: str
    requested_by: str


class OwedRevocation(TypedDict):
    """A version that a hook must still revoke."""

    version: int
    hook: str
    state: str
    attempts: int
    due_at: str | None
    reason: str


class RevokedVersion(TypedDict):
    """A version that a hook has revoked."""

    version: int
    at: str
    checked: bool
    reason: str
    open_sessions: int | None


class RotationBacklog(TypedDict):
    """A secret's queued rotation and its revocations."""

    queued: NotRequired[QueuedRotation | None]
    overdue: NotRequired[bool]
    revocations: NotRequired[list[OwedRevocation]]
    revoked: NotRequired[list[RevokedVersion]]
    other_passwords: NotRequired[list[str]]


class RotationStatus(RotationBacklog):
    """A secret's schedule, one of its rotations, and its revocations."""

    schedule: Schedule | None
    rotation: Rotation | None


class RevocationAbandoned(Written):
    """A version that will not be revoked."""

    name: str
    abandoned: int


@operation("PUT", "/v1/secrets/{name}/schedule")
def schedule_secret(name: str, *, body: ScheduleDraft) -> ScheduleChanged:
    """Set or change a secret's schedule for rotations."""


@operation("DELETE", "/v1/secrets/{name}/schedule")
def unschedule_secret(name: str, *, hook: bool = False) -> ScheduleChanged:
    """End a secret's schedule. Its hook and generator stay, unless `hook=true` removes them too."""


@operation("POST", "/v1/secrets/{name}/rotation", status=202)
def start_rotation(name: str, *, body: RotationDraft) -> RotationStarted:
    """Start a rotation to a generated value, as the schedule or the body says. With `overlap_s` 0
    it also ends the overlaps that are running; otherwise it may be `queued`."""


@operation("GET", "/v1/secrets/{name}/rotation")
def inspect_rotation(
    name: str, *, wait: Annotated[float, Bounds(ge=0, le=WAIT_LIMIT_S)] = 0.0, operation: str = ""
) -> RotationStatus:
    """Show a secret's schedule, its revocations, and its newest rotation or the one with the id
    `operation`; with `wait`, respond when the new version is in place, when the rotation failed, or
    after so many seconds."""


@operation("DELETE", "/v1/secrets/{name}/rotation")
def cancel_rotation(name: str) -> RotationCancelled:
    """Cancel the rotation that is under way."""


@operation("DELETE", "/v1/secrets/{name}/revocations/{version}")
def abandon_revocation(name: str, version: int) -> RevocationAbandoned:
    """Stop owing the revocation of a version; the hook is not called."""
