"""`/metrics`: for authorised operators, and on the loopback interface if configured."""

from collections.abc import Awaitable, Callable

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_join import Health, add_health
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.metrics import CONTENT_TYPE
from strongroom.cluster.protocol.api import health as api

Read = Callable[[], Awaitable[bytes]]


def routes(edge: Edge, requests: Requests, read: Read) -> Router:
    """Return the route for callers with a certificate."""
    router = Router()

    @router.file(api.read_metrics)
    async def read_metrics(request: Request) -> Response:
        principal = await edge.last_known_principal(request)
        requests.check(principal, Action.METRICS_READ, Resource("metrics"))
        return _text(await read())

    return router


def local_routes(read: Read, health: Health) -> Router:
    """Return the routes of the loopback listener, which needs no authentication."""
    router = Router()

    @router.file(api.read_metrics, head=True)
    async def read_metrics(_request: Request) -> Response:
        return _text(await read())

    add_health(router, health)
    return router


def _text(content: bytes) -> Response:
    return Response(content, media_type=CONTENT_TYPE, headers={"cache-control": "no-store"})
