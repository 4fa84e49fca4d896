"""The routes of reserved nodes and confined secrets."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.restrictions import Restrictions
from strongroom.cluster.protocol.api import restrictions as api


def routes(edge: Edge, restrictions: Restrictions) -> Router:
    """Return the routes that reserve a node and confine a secret."""
    router = Router(edge)
    router.read(api.preview_reservation)(restrictions.preview_reservation)
    router.write(api.update_reservation)(restrictions.reserve)
    router.read(api.preview_confinement)(restrictions.preview_confinement)
    router.write(api.update_confinement)(restrictions.confine)
    return router
