"""`/v1/services/{name}/logs`: the recent output of a service."""

import math
from collections.abc import Sequence

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.service_logs.operations import ServiceLogs
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import is_id


def routes(edge: Edge, logs: ServiceLogs) -> Router:
    """Return a router that serves `/v1/services/{name}/logs`."""
    router = Router(edge)

    @router.read(api.read_logs)
    async def read_logs(
        principal: Principal,
        name: str,
        *,
        tail: int = 100,
        after: Sequence[str] = (),
        node: Sequence[str] = (),
    ) -> api.Logs:
        cursors = dict(_cursor(text) for text in after)
        return await logs.read(principal, name, tail=tail, after=cursors, nodes=node)

    return router


def _cursor(text: str) -> tuple[str, float]:
    node_id, _, number = text.partition(":")
    try:
        cursor_s = float(number)
    except ValueError:
        cursor_s = math.nan
    if not is_id(node_id) or not math.isfinite(cursor_s):
        raise InvalidRequest("a cursor has the form NODE_ID:SECONDS, from an earlier answer")
    return node_id, cursor_s
