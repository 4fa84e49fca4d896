"""The routes that preview changes to nodes, secrets and services."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.previews import Previews
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.protocol.api import previews as api
from strongroom.cluster.protocol.api.nodes import NodeChange


def routes(edge: Edge, previews: Previews) -> Router:
    """Return the routes; they decide as writes do, and commit nothing."""
    router = Router(edge)

    @router.write(api.preview_node)
    async def preview_node(
        context: RequestContext, name: str, *, body: NodeChange
    ) -> api.NodePreview:
        return await previews.preview_node(context, name, body)

    @router.write(api.preview_secret)
    async def preview_secret(
        context: RequestContext, name: str, *, body: api.SecretPlan
    ) -> api.ValidPlan:
        await previews.check_secret(context, name, body)
        return {"name": name}

    @router.write(api.preview_service)
    async def preview_service(
        context: RequestContext, name: str, *, body: api.ServicePlan
    ) -> api.ValidPlan:
        await previews.check_service(context, name, body)
        return {"name": name}

    return router
