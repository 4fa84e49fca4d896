"""The certificate authorities, and their rotation."""

from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Written, operation


class AwaitedMember(TypedDict):
    """A manager, node or operator that has not renewed its certificate, or those of `services`."""

    kind: str
    name: str
    services: NotRequired[list[str]]


class AuthorityProgress(TypedDict):
    """The step of an authority's rotation; if it is null, the fields about it are absent. A new
    root has no steps, but `waits_for_intermediates` until both have been replaced too."""

    step: int | None
    steps: NotRequired[int]
    step_ends_at: NotRequired[str | None]
    waits_for_admission: NotRequired[list[str]]
    waiting: NotRequired[list[AwaitedMember]]
    waits_for_intermediates: NotRequired[bool]


class AuthoritySummary(TypedDict):
    """A certificate authority, without its key."""

    id: str
    role: str
    signs: bool
    expires_at: str


class AuthorityState(AuthoritySummary, AuthorityProgress):
    """A certificate authority, and the step of the rotation that introduces it, or null."""


class AuthorityList(TypedDict):
    """The root, control and workload authorities."""

    authorities: list[AuthorityState]


class AnchorList(TypedDict):
    """Self-signed certificates in PEM."""

    anchors: list[str]


class AuthorityRotation(Written):
    """The new authority; `started` is false if its rotation was running already."""

    id: str
    role: str
    started: bool


@operation("GET", "/v1/authorities")
def list_authorities() -> AuthorityList:
    """List the certificate authorities, and what the rotation of one waits for."""


@operation("GET", "/v1/authorities/control/anchors")
def list_anchors() -> AnchorList:
    """Show the certificates that managers are verified with. They are in the self-signed form that
    most TLS libraries require."""


@operation("POST", "/v1/authorities/{role}/rotate")
def rotate_authority(role: str) -> AuthorityRotation:
    """Replace the control or workload authority by a new one, or the root with both."""
