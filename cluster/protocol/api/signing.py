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
    """A removed image signing key, and how many signatures made with it are still valid."""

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
    """A request to withdraw up to 50 image signatures.

    `POST /v1/image-withdrawals/preview` returns the ids to send.
    """

    ids: Sequence[str]


class ImageCheck(Body):
    """A request to check the signatures of the container image that has these `digests`.

    If `service` is given, the image is also checked against that service's signing policy.
    """

    digests: Sequence[str]
    service: str | None = None


class Signature(Written):
    """An operator's signature of a container image's digests.

    `teams` lists the teams on whose behalf the image was signed. `teams_left` lists the teams that
    the signer has left since. The signature remains valid for all of `teams`.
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
    """A service whose images are checked again when signatures or signing policies change.

    `unsupported_nodes` lists the nodes whose agents cannot check images. The service's tasks are
    removed from these nodes.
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

    `signatures` lists the signatures to withdraw. `remaining` lists other signatures of the same
    images. `has_unlisted` is true if there are valid signatures outside both lists. An image can
    have several digests, so those signatures might cover the same images too.
    """

    signatures: list[Signature]
    remaining: list[Signature]
    has_unlisted: NotRequired[bool]


class Admission(TypedDict):
    """Whether a container image satisfies the signing policy of the service `name`.

    `required` lists the teams that must sign the image. `missing` lists the required teams that
    have not signed.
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

    With `digest`, the list can include other teams' signatures. A team is included if it must sign
    for a service or secret that the caller may view. If `withdrawn` is true, withdrawn signatures
    are listed too.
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
    """The teams that must sign a container's image before it gets a service's files or a secret.

    `kind` is `service` or `secret`. `exists` says whether the service or secret called `name`
    currently exists.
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
    """An image signing policy as it would be after a change, and the services affected."""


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
    """Change which teams must sign the images that use a service or secret.

    `kind` is `service` or `secret`. The policy can be set before the service or secret is created,
    and remains after the service or secret is removed.
    """
