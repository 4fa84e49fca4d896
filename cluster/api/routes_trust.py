"""Routes of trust tokens: an admin creates one, and a node spends it on the join listener."""

import msgspec
from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.control.operations.node_trust import NodeTrust
from strongroom.cluster.pki.join_token import JoinToken


class TrustTokenDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The limits of a new trust token."""

    ttl_s: float = 3600.0
    networks: tuple[str, ...] = ()


class TrustRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A node's request for a certificate for a new key."""

    token: str
    csr: bytes
    node_id: str


def routes(edge: Edge, trust: NodeTrust) -> Router:
    """Return the route for operators."""
    router = Router(prefix="/v1")

    @router.post("/nodes/{name}/trust", status_code=201, tags=["nodes"])
    async def create_trust_token(request: Request, name: str) -> Response:
        """Create a single-use token with which a node gets a new key; only this response shows its
        text."""
        context = await edge.context(request)
        draft = await decoded(request, TrustTokenDraft)
        return edge.answer(await trust.create_token(context, name, draft.ttl_s, draft.networks))

    return router


def join_routes(trust: NodeTrust) -> Router:
    """Return the route for callers without a certificate."""
    router = Router(prefix="/v1")

    @router.post("/trust", tags=["join"])
    async def spend_trust_token(request: Request) -> Response:
        """Certify a node's new key by its trust token, and revoke its other certificates."""
        asked = await decoded(request, TrustRequest)
        address = request.client.host if request.client else ""
        token = JoinToken.parse(asked.token)
        return json_response(await trust.spend_token(token, asked.csr, asked.node_id, address))

    return router
