"""API operations on signed container images: signing keys, signatures and signing policies."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class SigningKeyDraft(Body):
    """A request to register a public key for signing images.

    `public_key` is the content of a `cosign.pub` file, or a public key in OpenSSH's one-line
    format.
    """

    public_key: str


class SigningKey(Written):
    """A public key with which an operator signs images."""

    id: str
    fingerprint: str
    algorithm: str
    public_key: str
    operator: str
    created_at: str
    removed_at: str | None


class RemovedSigningKey(SigningKey):
    """The response to removing an image signing key.

    Removing a key does not withdraw the signatures made with it. `signatures` counts those that are
    still valid.
    """

    signatures: int


class SigningKeyList(TypedDict):
    """A list of image signing keys, sorted by operator and then by age."""

    keys: list[SigningKey]


@operation(
    "POST", "/v1/signing-keys", status=201, other_statuses={200: "It was registered already."}
)
def add_signing_key(*, body: SigningKeyDraft) -> SigningKey:
    """Register a public key with which the caller signs images."""


@operation("GET", "/v1/signing-keys")
def list_signing_keys() -> SigningKeyList:
    """List the caller's image signing keys. Admins and auditors see every operator's keys."""


@operation("DELETE", "/v1/signing-keys/{key_id}")
def remove_signing_key(key_id: str) -> RemovedSigningKey:
    """Remove an image signing key. The caller must be an admin or the key's owner."""


class SignatureDraft(Body):
    """A request to submit the signature of a container image.

    `document` is either a cosign bundle, or a list of image digests followed by an SSH signature of
    that list.
    """

    document: str


class SignatureSelection(Body):
    """A filter that selects the image signatures that match all given fields.

    `key` is the fingerprint or id of a signing key.
    """

    digests: Sequence[str] = ()
    ids: Sequence[str] = ()
    signer: str = ""
    key: str = ""


class Withdrawal(Body):
    """A request to withdraw up to 50 image signatures, so that they are no longer valid.

    `ids` are the ids of the signatures. Find them with `POST /v1/image-withdrawals/preview`.
    """

    ids: Sequence[str]


class ImageCheck(Body):
    """A request to check the signatures of the container image that has these `digests`.

    If `service` is given, the image is also checked against that service's signing policy.
    """

    digests: Sequence[str]
    service: str | None = None


class Signature(Written):
    """An operator's signature, which approves the container images in `digests`.

    The operator signed on behalf of the teams in `teams`. If the operator later leaves such a team,
    the team also appears in `teams_left`, but the signature still counts for it.
    """

    id: str
    format: str
    digests: list[str]
    names: list[str]
    signer: str
    key: str
    teams: list[str]
    teams_left: list[str]
    waits_for_admission: bool
    signed_at: str
    withdrawn_at: str | None
    withdrawn_by: str


class SignatureList(Written):
    """A list of container image signatures."""

    signatures: list[Signature]


class AffectedContainer(TypedDict):
    """A running container that a change of signatures or of a signing policy affects.

    `loses_files` says whether the container loses its secret files. It is null if the node has not
    reported the container's image.
    """

    node: str
    volume: str
    container: str
    loses_files: bool | None


class AffectedService(TypedDict):
    """A service that is affected by a change to image signatures or to a signing policy.

    The images of the service's containers are checked again. The nodes in `unsupported_nodes`
    cannot check images, so the service's tasks are removed from these nodes.
    """

    name: str
    nodes: list[str]
    containers: list[AffectedContainer]
    unsupported_nodes: NotRequired[list[str]]


class Impact(TypedDict):
    """The services affected by a change of image signatures or of a signing policy.

    `hidden_services` is the number of affected services that the caller may not view.
    """

    services: list[AffectedService]
    hidden_services: int


class WithdrawalPreview(Impact):
    """The effects that withdrawing some image signatures would have.

    `signatures` lists the signatures to withdraw. An image may stay signed afterwards: `remaining`
    lists other signatures that name the same digests.

    An image can also be signed under a different digest, which the manager cannot detect. So
    `has_unlisted` is true if the cluster has any valid signature that is in neither list.
    """

    signatures: list[Signature]
    remaining: list[Signature]
    has_unlisted: NotRequired[bool]


class Admission(TypedDict):
    """Whether a service would admit (accept) a container image.

    `name` is the service's name. `required` lists the teams that must sign the image, according to
    the service's signing policy. `missing` lists the required teams that have not signed.
    """

    name: str
    required: list[str]
    missing: list[str]
    admitted: bool


class ImageCheckResult(TypedDict):
    """An image's signatures, and the teams on whose behalf it was signed.

    If the request named a service, `service` says whether the image satisfies that service's
    signing policy.
    """

    digests: list[str]
    signatures: list[Signature]
    teams: list[str]
    service: Admission | None


@operation("POST", "/v1/image-signatures", status=201, other_statuses={200: "It counted already."})
def add_image_signature(*, body: SignatureDraft) -> Signature:
    """Submit an image signature made with one of the caller's keys.

    The image then counts as signed by the caller's teams.
    """


@operation("GET", "/v1/image-signatures")
def list_image_signatures(
    *, digest: Sequence[str] = (), signer: str = "", withdrawn: bool = False
) -> SignatureList:
    """List the image signatures of the caller's teams.

    `digest` selects the signatures of certain images. The caller then also sees another team's
    signatures, if a service or secret that is visible to the caller requires them. Set `withdrawn`
    to include withdrawn signatures.
    """


@operation("POST", "/v1/image-withdrawals/preview")
def preview_withdrawal(*, body: SignatureSelection) -> WithdrawalPreview:
    """Show the effect of withdrawing image signatures on services, nodes and containers."""


@operation("POST", "/v1/image-withdrawals")
def withdraw_signatures(*, body: Withdrawal) -> SignatureList:
    """Withdraw image signatures. The caller must be an admin or the operator who signed."""


@operation("POST", "/v1/image-checks")
def check_image(*, body: ImageCheck) -> ImageCheckResult:
    """Show which teams have signed an image, and whether a service would accept the image."""


class SigningPolicyUpdate(Body):
    """A request to add teams to an image signing policy, or to remove teams from the policy."""

    add: Sequence[str] = ()
    remove: Sequence[str] = ()


class SigningPolicy(Written):
    """A rule that gives a service's files, or one secret, only to containers with signed images.

    Every team in `teams` must have signed the image. `kind` (`service` or `secret`) and `name`
    identify the protected object. A policy can exist without its object, and `exists` is then
    false.
    """

    kind: str
    name: str
    teams: list[str]
    exists: bool


class ChangedSigningPolicy(SigningPolicy):
    """An image signing policy after a change, with the teams that were added and removed."""

    added: list[str]
    removed: list[str]


class SigningPolicyPreview(ChangedSigningPolicy, Impact):
    """A preview of a change to a signing policy: the new policy and the affected services."""


class SigningPolicyList(TypedDict):
    """A list of image signing policies, sorted by kind (service or secret) and name."""

    policies: list[SigningPolicy]


@operation("GET", "/v1/signing-policies")
def list_signing_policies() -> SigningPolicyList:
    """List the signing policies of the services and secrets that the caller may view."""


@operation("POST", "/v1/signing-policies/{kind}/{name}/preview")
def preview_signing_policy(
    kind: str, name: str, *, body: SigningPolicyUpdate
) -> SigningPolicyPreview:
    """Show the effect of a signing policy change on services, nodes and containers."""


@operation("PATCH", "/v1/signing-policies/{kind}/{name}")
def update_signing_policy(
    kind: str, name: str, *, body: SigningPolicyUpdate
) -> ChangedSigningPolicy:
    """Change the signing policy of a service or secret.

    The policy lists the teams that must sign a container's image before the container gets the
    files. `kind` is `service` or `secret`. The policy can be set before the service or secret is
    created, and remains after it is removed.
    """
