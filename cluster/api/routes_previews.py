"""The routes that preview changes to nodes, secrets and services."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.previews import Previews
from strongroom.cluster.protocol.api import previews as api


def routes(edge: Edge, previews: Previews) -> Router:
    """Return the routes for dry runs, which validate like writes but commit nothing."""
    router = Router(edge)
    router.write(api.preview_node)(previews.preview_node)
    router.write(api.preview_secret)(previews.check_secret)
    router.write(api.preview_service)(previews.check_service)
    return router
