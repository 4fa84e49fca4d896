"""The routes of signed images: keys, signatures, withdrawals, policies and checks."""

from typing import Annotated

import msgspec
from fastapi import Query, Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded
from strongroom.cluster.control.operations.image_signatures import ImageSignatures, Selection
from strongroom.cluster.control.operations.signing_keys import SigningKeys
from strongroom.cluster.control.operations.signing_policies import PolicyChange, SigningPolicies

TAG = "signed images"


class SigningKeyDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A public key: the text of `cosign.pub`, or a line of OpenSSH."""

    public_key: str


class SignatureDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A cosign bundle, or a list of digests followed by its SSH signature."""

    document: str


class SignatureSelection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Selects the signatures that match all given fields; `key` is a fingerprint or an id."""

    digests: tuple[str, ...] = ()
    ids: tuple[str, ...] = ()
    signer: str = ""
    key: str = ""


class Withdrawal(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The ids of up to 50 signatures, from a preview."""

    ids: tuple[str, ...]


class ImageCheck(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The id and repository digests of one image, and the service that is to admit it."""

    digests: tuple[str, ...]
    service: str | None = None


class SigningPolicyUpdate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Teams to designate, and teams to take off the policy."""

    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()


def key_routes(edge: Edge, keys: SigningKeys) -> Router:
    """Return the routes of signing keys."""
    router = Router(prefix="/v1/signing-keys", tags=[TAG])

    @router.post("", status_code=201)
    async def add_signing_key(request: Request) -> Response:
        """Register a public key for the caller."""
        context = await edge.context(request)
        draft = await decoded(request, SigningKeyDraft)
        return edge.answer(await keys.add(context, draft.public_key))

    @router.get("")
    async def list_signing_keys(request: Request) -> Response:
        """List the caller's keys; admins and auditors see all."""
        return edge.answer({"keys": keys.list(await edge.principal(request))})

    @router.delete("/{key_id}")
    async def remove_signing_key(request: Request, key_id: str) -> Response:
        """Remove a key, as an admin or its owner; `signatures` is how many of it still count."""
        return edge.answer(await keys.remove(await edge.context(request), key_id))

    return router


def signature_routes(edge: Edge, signatures: ImageSignatures) -> Router:
    """Return the routes of signatures."""
    router = Router(prefix="/v1", tags=[TAG])

    @router.post("/image-signatures", status_code=201)
    async def add_image_signature(request: Request) -> Response:
        """Submit a signature made with one of the caller's keys; it counts for their teams."""
        context = await edge.context(request)
        draft = await decoded(request, SignatureDraft)
        return edge.answer(await signatures.add(context, draft.document))

    @router.get("/image-signatures")
    async def list_image_signatures(
        request: Request,
        digest: Annotated[list[str] | None, Query()] = None,
        signer: str = "",
        withdrawn: bool = False,
    ) -> Response:
        """List the signatures of the caller's teams; with `digest`, also of the teams that are
        designated for what they may view. `withdrawn` includes withdrawn ones."""
        principal = await edge.principal(request)
        selection = Selection(tuple(digest or ()), signer=signer)
        found = signatures.list(principal, selection, with_withdrawn=withdrawn)
        return edge.answer({"signatures": found})

    @router.post("/image-withdrawals/preview")
    async def preview_withdrawal(request: Request) -> Response:
        """Show which services, nodes and running containers a withdrawal would affect."""
        principal = await edge.principal(request)
        body = await decoded(request, SignatureSelection)
        selection = Selection(body.digests, body.ids, body.signer, body.key)
        return edge.answer(signatures.preview(principal, selection))

    @router.post("/image-withdrawals")
    async def withdraw_signatures(request: Request) -> Response:
        """Withdraw signatures, as an admin or their signer."""
        context = await edge.context(request)
        withdrawal = await decoded(request, Withdrawal)
        return edge.answer(await signatures.withdraw(context, withdrawal.ids))

    @router.post("/image-checks")
    async def check_image(request: Request) -> Response:
        """Show which teams have signed an image, and whether a service would admit it."""
        principal = await edge.principal(request)
        check = await decoded(request, ImageCheck)
        return edge.answer(signatures.check(principal, check.digests, check.service or ""))

    return router


def policy_routes(edge: Edge, policies: SigningPolicies) -> Router:
    """Return the routes of signing policies."""
    router = Router(prefix="/v1/signing-policies", tags=[TAG])

    @router.get("")
    async def list_signing_policies(request: Request) -> Response:
        """List the policies of the services and secrets that the caller may view."""
        return edge.answer({"policies": policies.list(await edge.principal(request))})

    @router.post("/{kind}/{name}/preview")
    async def preview_signing_policy(request: Request, kind: str, name: str) -> Response:
        """Show which services, nodes and running containers a change would affect."""
        principal = await edge.principal(request)
        update = await decoded(request, SigningPolicyUpdate)
        change = PolicyChange(kind, name, update.add, update.remove)
        return edge.answer(policies.preview(principal, change))

    @router.patch("/{kind}/{name}")
    async def update_signing_policy(request: Request, kind: str, name: str) -> Response:
        """Change the teams that must sign for the `service` or `secret` with this name. The policy
        may precede the object, and outlives it."""
        context = await edge.context(request)
        update = await decoded(request, SigningPolicyUpdate)
        change = PolicyChange(kind, name, update.add, update.remove)
        return edge.answer(await policies.update(context, change))

    return router
