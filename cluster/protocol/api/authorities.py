"""The certificate authorities, and their rotation."""

from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class AwaitedMember(TypedDict):
    """A manager, node or operator that has not renewed its certificate, or those of `services`."""

    kind: str
    name: str
    services: NotRequired[list[str]]


class AuthorityProgress(TypedDict):
    """The progress of a certificate authority's rotation.

    If `step` is null, the other fields about the step are absent. A new root has no steps. Instead
    it has `waits_for_intermediates` until both intermediate authorities have been replaced too.
    """

    step: int | None
    steps: NotRequired[int]
    step_ends_at: NotRequired[str | None]
    waits_for_admission: NotRequired[list[str]]
    waiting: NotRequired[list[AwaitedMember]]
    waits_for_intermediates: NotRequired[bool]


class AuthoritySummary(TypedDict):
    """A certificate authority, without its key. A workload authority has `service_ttl_s`, the
    lifetime of the certificates that it signs."""

    id: str
    role: str
    signs: bool
    expires_at: str
    service_ttl_s: NotRequired[float]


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


class AuthorityUpdate(Body):
    """The lifetime of services' certificates: 20 seconds to 7 days."""

    service_ttl_s: float


class UpdatedAuthorities(Written):
    """The new and the previous lifetime. `longer_certificates_end_at` is null unless certificates
    from before a reduction may still be valid."""

    service_ttl_s: float
    previous_service_ttl_s: float
    longer_certificates_end_at: str | None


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


@operation("PATCH", "/v1/authorities/workload")
def update_authorities(*, body: AuthorityUpdate) -> UpdatedAuthorities:
    """Change the lifetime of services' certificates. It applies from their next renewal."""
