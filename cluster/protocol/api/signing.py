"""Signed images: signing keys, signatures, withdrawals, checks and signing policies."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class SigningKeyDraft(Body):
    """A public key: the text of `cosign.pub`, or a line of OpenSSH."""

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
    """A removed key, and the number of its signatures that still count."""

    signatures: int


class SigningKeyList(TypedDict):
    """Signing keys, by operator and age."""

    keys: list[SigningKey]


@operation(
    "POST", "/v1/signing-keys", status=201, other_statuses={200: "It was registered already."}
)
def add_signing_key(*, body: SigningKeyDraft) -> SigningKey:
    """Register a public key for the caller."""


@operation("GET", "/v1/signing-keys")
def list_signing_keys() -> SigningKeyList:
    """List the caller's keys; admins and auditors see all."""


@operation("DELETE", "/v1/signing-keys/{key_id}")
def remove_signing_key(key_id: str) -> RemovedSigningKey:
    """Remove a key, as an admin or its owner."""


class SignatureDraft(Body):
    """A cosign bundle, or a list of digests followed by its SSH signature."""

    document: str


class SignatureSelection(Body):
    """Selects the signatures that match all given fields; `key` is a fingerprint or an id."""

    digests: Sequence[str] = ()
    ids: Sequence[str] = ()
    signer: str = ""
    key: str = ""


class Withdrawal(Body):
    """The ids of up to 50 signatures, from a preview."""

    ids: Sequence[str]


class ImageCheck(Body):
    """The digests of one image, and the service that is to admit it."""

    digests: Sequence[str]
    service: str | None = None


class Signature(Written):
    """A signature of an image's digests. It counts for `teams`, although its signer is no longer
    in `teams_left`."""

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
    """Signatures of images."""

    signatures: list[Signature]


class AffectedContainer(TypedDict):
    """A running container; `loses_files` is null if its node did not report the image."""

    node: str
    volume: str
    container: str
    loses_files: bool | None


class AffectedService(TypedDict):
    """A service whose containers are checked again. It leaves `unsupported_nodes`, whose agents
    cannot check images."""

    name: str
    nodes: list[str]
    containers: list[AffectedContainer]
    unsupported_nodes: NotRequired[list[str]]


class Impact(TypedDict):
    """The services that a change affects, and the number of those that the caller may not view."""

    services: list[AffectedService]
    hidden_services: int


class WithdrawalPreview(Impact):
    """The selected signatures, other signatures of the same images, and the impact. With
    `has_unlisted` there are further signatures, which may cover these images by other digests."""

    signatures: list[Signature]
    remaining: list[Signature]
    has_unlisted: NotRequired[bool]


class Admission(TypedDict):
    """Whether a service admits an image: the teams that must sign, and those that have not."""

    name: str
    required: list[str]
    missing: list[str]
    admitted: bool


class ImageCheckResult(TypedDict):
    """The signatures of an image, the teams that they count for, and the service's decision."""

    digests: list[str]
    signatures: list[Signature]
    teams: list[str]
    service: Admission | None


@operation("POST", "/v1/image-signatures", status=201, other_statuses={200: "It counted already."})
def add_image_signature(*, body: SignatureDraft) -> Signature:
    """Submit a signature made with one of the caller's keys; it counts for their teams."""


@operation("GET", "/v1/image-signatures")
def list_image_signatures(
    *, digest: Sequence[str] = (), signer: str = "", withdrawn: bool = False
) -> SignatureList:
    """List the signatures of the caller's teams; with `digest`, also those of the teams that must
    sign for what the caller may view. `withdrawn` includes withdrawn ones."""


@operation("POST", "/v1/image-withdrawals/preview")
def preview_withdrawal(*, body: SignatureSelection) -> WithdrawalPreview:
    """Show which services, nodes and running containers a withdrawal would affect."""


@operation("POST", "/v1/image-withdrawals")
def withdraw_signatures(*, body: Withdrawal) -> SignatureList:
    """Withdraw signatures, as an admin or their signer."""


@operation("POST", "/v1/image-checks")
def check_image(*, body: ImageCheck) -> ImageCheckResult:
    """Show which teams have signed an image, and whether a service would admit it."""


class SigningPolicyUpdate(Body):
    """Teams to add to a policy, and teams to remove from it."""

    add: Sequence[str] = ()
    remove: Sequence[str] = ()


class SigningPolicy(Written):
    """The teams that must sign for a `service` or `secret`, and whether that object exists."""

    kind: str
    name: str
    teams: list[str]
    exists: bool


class ChangedSigningPolicy(SigningPolicy):
    """A policy after a change, with the teams that were added and removed."""

    added: list[str]
    removed: list[str]


class SigningPolicyPreview(ChangedSigningPolicy, Impact):
    """A policy as it would be after a change, and the impact of the change."""


class SigningPolicyList(TypedDict):
    """Signing policies, by kind and name."""

    policies: list[SigningPolicy]


@operation("GET", "/v1/signing-policies")
def list_signing_policies() -> SigningPolicyList:
    """List the policies of the services and secrets that the caller may view."""


@operation("POST", "/v1/signing-policies/{kind}/{name}/preview")
def preview_signing_policy(
    kind: str, name: str, *, body: SigningPolicyUpdate
) -> SigningPolicyPreview:
    """Show which services, nodes and running containers a change would affect."""


@operation("PATCH", "/v1/signing-policies/{kind}/{name}")
def update_signing_policy(
    kind: str, name: str, *, body: SigningPolicyUpdate
) -> ChangedSigningPolicy:
    """Change the teams that must sign for the `service` or `secret` with this name. The policy may
    precede the object, and outlives it."""
