"""`/v1/waiting-rights` and `/v1/leftovers`: rights that need an admin's decision."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.leftovers import Leftovers
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import rights as api


def routes(edge: Edge, waiting: WaitingRights, leftovers: Leftovers) -> Router:
    """Return the routes of suspended rights and of leftovers."""
    router = Router(edge)
    router.read(api.list_waiting_rights)(waiting.list)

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

    router.read(api.list_leftovers)(leftovers.list)
    router.write(api.accept_leftovers)(leftovers.accept)
    return router
