"""Routes of trust tokens: an admin creates one, and a node spends it on the join listener."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.node_trust import NodeTrust
from strongroom.cluster.protocol.api import enrolment
from strongroom.cluster.protocol.api import tokens as api


def routes(edge: Edge, trust: NodeTrust) -> Router:
    """Return the route for operators."""
    router = Router(edge)
    router.write(api.create_trust_token)(trust.create_token)
    return router


def join_routes(trust: NodeTrust) -> Router:
    """Return the route for callers without a certificate."""
    router = Router()
    router.login(enrolment.spend_trust_token)(trust.spend_token)
    return router
