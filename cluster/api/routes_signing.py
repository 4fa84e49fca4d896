"""The routes of signed images: keys, signatures, withdrawals, policies and checks."""

from collections.abc import Sequence

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.image_signatures import ImageSignatures, Selection
from strongroom.cluster.control.operations.signing_keys import SigningKeys
from strongroom.cluster.control.operations.signing_policies import PolicyChange, SigningPolicies
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import signing as api


def key_routes(edge: Edge, keys: SigningKeys) -> Router:
    """Return the routes of signing keys."""
    router = Router(edge)

    @router.write(api.add_signing_key)
    async def add_signing_key(
        context: RequestContext, *, body: api.SigningKeyDraft
    ) -> Result[api.SigningKey]:
        return await keys.add(context, body.public_key)

    @router.read(api.list_signing_keys)
    async def list_signing_keys(principal: Principal) -> api.SigningKeyList:
        return {"keys": keys.list(principal)}

    @router.write(api.remove_signing_key)
    async def remove_signing_key(
        context: RequestContext, key_id: str
    ) -> Result[api.RemovedSigningKey]:
        return await keys.remove(context, key_id)

    return router


def signature_routes(edge: Edge, signatures: ImageSignatures) -> Router:
    """Return the routes of signatures."""
    router = Router(edge)

    @router.write(api.add_image_signature)
    async def add_image_signature(
        context: RequestContext, *, body: api.SignatureDraft
    ) -> Result[api.Signature]:
        return await signatures.add(context, body.document)

    @router.read(api.list_image_signatures)
    async def list_image_signatures(
        principal: Principal,
        *,
        digest: Sequence[str] = (),
        signer: str = "",
        withdrawn: bool = False,
    ) -> api.SignatureList:
        selection = Selection(digest, signer=signer)
        return {"signatures": signatures.list(principal, selection, with_withdrawn=withdrawn)}

    @router.read(api.preview_withdrawal)
    async def preview_withdrawal(
        principal: Principal, *, body: api.SignatureSelection
    ) -> api.WithdrawalPreview:
        selection = Selection(tuple(body.digests), tuple(body.ids), body.signer, body.key)
        return signatures.preview(principal, selection)

    @router.write(api.withdraw_signatures)
    async def withdraw_signatures(
        context: RequestContext, *, body: api.Withdrawal
    ) -> Result[api.SignatureList]:
        return await signatures.withdraw(context, body.ids)

    @router.read(api.check_image)
    async def check_image(principal: Principal, *, body: api.ImageCheck) -> api.ImageCheckResult:
        return signatures.check(principal, body.digests, body.service or "")

    return router


def policy_routes(edge: Edge, policies: SigningPolicies) -> Router:
    """Return the routes of signing policies."""
    router = Router(edge)

    @router.read(api.list_signing_policies)
    async def list_signing_policies(principal: Principal) -> api.SigningPolicyList:
        return {"policies": policies.list(principal)}

    @router.read(api.preview_signing_policy)
    async def preview_signing_policy(
        principal: Principal, kind: str, name: str, *, body: api.SigningPolicyUpdate
    ) -> api.SigningPolicyPreview:
        return policies.preview(principal, PolicyChange(kind, name, body.add, body.remove))

    @router.write(api.update_signing_policy)
    async def update_signing_policy(
        context: RequestContext, kind: str, name: str, *, body: api.SigningPolicyUpdate
    ) -> Result[api.ChangedSigningPolicy]:
        return await policies.update(context, PolicyChange(kind, name, body.add, body.remove))

    return router
