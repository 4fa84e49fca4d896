"""The certificate authorities, and their rotation."""

from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class AwaitedMember(TypedDict):
    """A manager, node or operator for which a CA rotation is waiting.

    The member still has to renew a certificate. For a node, `services` may list the services whose
    certificates the node has not renewed yet.
    """

    kind: str
    name: str
    services: NotRequired[list[str]]


class AuthorityProgress(TypedDict):
    """The progress of a certificate authority's rotation.

    `step` is the number of the current step. If it is null, the step's details are omitted too.

    The root CA is rotated without steps. Its `waits_for_intermediates` is true until the control
    and workload CAs have also been replaced.
    """

    step: int | None
    steps: NotRequired[int]
    step_ends_at: NotRequired[str | None]
    waits_for_admission: NotRequired[list[str]]
    waiting: NotRequired[list[AwaitedMember]]
    waits_for_intermediates: NotRequired[bool]


class AuthoritySummary(TypedDict):
    """A certificate authority, without its key.

    A workload authority has `service_ttl_s`, the lifetime of the certificates that it signs.
    """

    id: str
    role: str
    signs: bool
    expires_at: str
    service_ttl_s: NotRequired[float]


class AuthorityState(AuthoritySummary, AuthorityProgress):
    """A certificate authority, and its progress in replacing the previous authority.

    `step` is null if no replacement is in progress.
    """


class AuthorityList(TypedDict):
    """The root, control and workload authorities."""

    authorities: list[AuthorityState]


class AnchorList(TypedDict):
    """The self-signed CA certificates (PEM) with which a TLS client can verify managers."""

    anchors: list[str]


class AuthorityRotation(Written):
    """The new certificate authority that a CA rotation introduces.

    `started` is false if the rotation was already in progress before the request.
    """

    id: str
    role: str
    started: bool


class AuthorityUpdate(Body):
    """The lifetime of services' certificates: 20 seconds to 7 days."""

    service_ttl_s: float


class UpdatedAuthorities(Written):
    """The result of changing the lifetime of service certificates.

    Reducing the lifetime does not shorten existing certificates. `longer_certificates_end_at` says
    when they will all have expired. It is null if there are no such certificates.
    """

    service_ttl_s: float
    previous_service_ttl_s: float
    longer_certificates_end_at: str | None


@operation("GET", "/v1/authorities")
def list_authorities() -> AuthorityList:
    """List the certificate authorities and the progress of any CA rotation."""


@operation("GET", "/v1/authorities/control/anchors")
def list_anchors() -> AnchorList:
    """Show the CA certificates with which clients verify managers.

    The certificates are self-signed, as most TLS libraries require of trust anchors.
    """


@operation("POST", "/v1/authorities/{role}/rotate")
def rotate_authority(role: str) -> AuthorityRotation:
    """Start replacing a certificate authority.

    `role` is `control`, `workload` or `root`. Replacing the root CA also replaces the other two
    CAs.
    """


@operation("PATCH", "/v1/authorities/workload")
def update_authorities(*, body: AuthorityUpdate) -> UpdatedAuthorities:
    """Change the lifetime of service certificates.

    The new lifetime applies to each certificate from its next renewal.
    """
