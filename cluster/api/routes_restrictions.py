"""The routes of reserved nodes and confined secrets."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.restrictions import Restrictions
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import restrictions as api


def routes(edge: Edge, restrictions: Restrictions) -> Router:
    """Return the routes that reserve a node and confine a secret."""
    router = Router(edge)

    @router.read(api.preview_reservation)
    async def preview_reservation(
        principal: Principal, name: str, *, body: api.RestrictionChange
    ) -> api.Reservation:
        return restrictions.preview_reservation(principal, name, body)

    @router.write(api.update_reservation)
    async def update_reservation(
        context: RequestContext, name: str, *, body: api.RestrictionChange
    ) -> Result[api.Reservation]:
        return await restrictions.reserve(context, name, body)

    @router.read(api.preview_confinement)
    async def preview_confinement(
        principal: Principal, name: str, *, body: api.RestrictionChange
    ) -> api.Confinement:
        return restrictions.preview_confinement(principal, name, body)

    @router.write(api.update_confinement)
    async def update_confinement(
        context: RequestContext, name: str, *, body: api.RestrictionChange
    ) -> Result[api.Confinement]:
        return await restrictions.confine(context, name, body)

    return router
