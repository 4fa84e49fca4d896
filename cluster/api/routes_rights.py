"""`/v1/waiting-rights` and `/v1/leftovers`: rights that need an admin's decision."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.leftovers import Leftovers
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import rights as api


def routes(edge: Edge, waiting: WaitingRights, leftovers: Leftovers) -> Router:
    """Return the routes of suspended rights and of leftovers."""
    router = Router(edge)

    @router.read(api.list_waiting_rights)
    async def list_waiting_rights(principal: Principal) -> api.WaitingRightList:
        return waiting.list(principal)

    @router.write(api.admit_right)
    async def admit_right(
        context: RequestContext, *, body: api.RightChoice
    ) -> Result[api.DecidedRight]:
        return await waiting.decide(context, body.id, admits=True)

    @router.write(api.discard_right)
    async def discard_right(
        context: RequestContext, *, body: api.RightChoice
    ) -> Result[api.DecidedRight]:
        return await waiting.decide(context, body.id, admits=False)

    @router.read(api.list_leftovers)
    async def list_leftovers(principal: Principal, *, operator: str = "") -> api.LeftoverList:
        return leftovers.list(principal, operator)

    @router.write(api.accept_leftovers)
    async def accept_leftovers(
        context: RequestContext, *, body: api.LeftoverChoice
    ) -> Result[api.AcceptedLeftovers]:
        return await leftovers.accept(context, body.operator, body.ids)

    return router
