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

    `document` can be a cosign bundle. It can also be a list of image digests that ends with an SSH
    signature.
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

    The signature counts for every team in `teams`, even after the operator leaves the team.
    `teams_left` shows which of these teams the operator has left.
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
    """A running container that is affected when signatures or a signing policy change.

    `loses_files` says whether the container loses its secret files. It is null if the node has not
    reported the container's image.
    """

    node: str
    volume: str
    container: str
    loses_files: bool | None


class AffectedService(TypedDict):
    """A service that is affected when image signatures or a signing policy change.

    Its nodes must check its container images again. `unsupported_nodes` lists the nodes whose
    agents cannot check images. The service's tasks are removed from those nodes.
    """

    name: str
    nodes: list[str]
    containers: list[AffectedContainer]
    unsupported_nodes: NotRequired[list[str]]


class Impact(TypedDict):
    """The services that are affected when image signatures or a signing policy change.

    Services that the caller is not allowed to view are only counted, in `hidden_services`.
    """

    services: list[AffectedService]
    hidden_services: int


class WithdrawalPreview(Impact):
    """What would happen if the image signatures in `signatures` were withdrawn.

    The images might stay signed. `remaining` lists further signatures of the same images.

    That list can be incomplete, because an image can have digests that the manager does not know.
    `has_unlisted` warns of this. It is true if the cluster has any signature that is neither
    withdrawn nor shown here.
    """

    signatures: list[Signature]
    remaining: list[Signature]
    has_unlisted: NotRequired[bool]


class Admission(TypedDict):
    """Whether a container image satisfies the signing policy of the service `name`.

    `required` lists the teams that must sign the image. `missing` shows which of them have not
    signed.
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

    Set `withdrawn` to include withdrawn signatures. Set `digest` to select certain images.

    With `digest`, the list also covers some teams that the caller is not in. These are the teams
    that must sign for the services and secrets that the caller can view.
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
    """A rule that lets a container get files only if its image is signed.

    Every team in `teams` must have signed the image. The rule protects the service or secret that
    `kind` and `name` identify. That object need not exist; `exists` says whether it does.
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
