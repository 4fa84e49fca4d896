"""Routes of trust tokens: an admin creates one, and a node spends it on the join listener."""

from fastapi import Request

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_join import client_address
from strongroom.cluster.control.operations.node_trust import NodeTrust
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api import enrolment
from strongroom.cluster.protocol.api import tokens as api


def routes(edge: Edge, trust: NodeTrust) -> Router:
    """Return the route for operators."""
    router = Router(edge)

    @router.write(api.create_trust_token)
    async def create_trust_token(
        context: RequestContext, name: str, *, body: api.TrustTokenDraft
    ) -> Result[api.NewToken]:
        return await trust.create_token(context, name, body.ttl_s, body.networks)

    return router


def join_routes(trust: NodeTrust) -> Router:
    """Return the route for callers without a certificate."""
    router = Router()

    @router.public(enrolment.spend_trust_token)
    async def spend_trust_token(
        request: Request, *, body: enrolment.TrustRequest
    ) -> enrolment.TrustEnrolment:
        token = JoinToken.parse(body.token)
        return await trust.spend_token(token, body.csr, body.node_id, client_address(request))

    return router
