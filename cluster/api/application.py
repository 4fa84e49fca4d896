"""Builds the FastAPI application for each of a manager's HTTP servers.

Routes are copied out of their routers, because `include_router` makes matching slow: it would cost
more than handling a short request. FastAPI's middleware and each route's dependencies still run as
usual. Routes are tried in order, so the busiest come first.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from fastapi import APIRouter, FastAPI
from starlette.types import ASGIApp, Receive, Scope, Send

from strongroom.cluster.api import error_map
from strongroom.cluster.api.openapi import describe
from strongroom.cluster.api.router import operation_of
from strongroom.cluster.protocol.errors import InvalidRequest

QUERY_PARAMETERS: Final = 256
"""The maximum number of query parameters in a request or WebSocket handshake.

Without this limit, an unauthenticated client could make the manager parse about 10,000 parameters
per request.
"""
_MANY_PARAMETERS: Final = InvalidRequest(
    f"the query has more than {QUERY_PARAMETERS} parameters; send fewer"
)


class DeferredRoutes(NamedTuple):
    """A group of routes that is not loaded until a request needs it.

    `load` is called the first time that `paths` matches the start of a request's path. The new
    routes are tried after all existing routes.
    """

    paths: re.Pattern[str]
    load: Callable[[], Iterable[APIRouter]]


class Application(FastAPI):
    """A FastAPI application with Strongroom's error responses and a limit on query parameters."""

    def __init__(self, title: str, deferred: Sequence[DeferredRoutes] = ()) -> None:
        super().__init__(
            title=title,
            docs_url=None,
            redoc_url=None,
            # FastAPI's telemetry would export requests and the texts of exceptions.
            telemetry={"tracing": False, "metrics": False, "logs": False, "auto_configure": False},
        )
        error_map.install(self)
        self._deferred = deferred

    def load_deferred(self, path: str | None = None) -> None:
        """Load each group of `DeferredRoutes` whose pattern matches the request path in `path`.

        If `path` is None, all remaining groups are loaded.
        """
        for deferred in self._deferred:
            if path is None or deferred.paths.match(path):
                for router in deferred.load():
                    self.router.routes.extend(router.routes)
                self._deferred = [other for other in self._deferred if other is not deferred]

    def openapi(self) -> dict[str, Any]:
        """Return the description of this application's routes, for `/openapi.json`."""
        if self.openapi_schema is None:
            self.load_deferred()
            listed = (route for route in self.routes if getattr(route, "include_in_schema", False))
            self.openapi_schema = describe(self.title, filter(None, map(operation_of, listed)))
        return self.openapi_schema

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to one request, or run one WebSocket."""
        if scope.get("query_string", b"").count(b"&") < QUERY_PARAMETERS:
            self.load_deferred(scope.get("path", ""))
            respond = self._refuse_undeclared_head(scope) or super().__call__
            await respond(scope, receive, send)
        elif scope["type"] == "http":
            await error_map.error_response(_MANY_PARAMETERS)(scope, receive, send)
        else:
            # Closing before accepting responds to the handshake with 403.
            await send({"type": "websocket.close"})

    def _refuse_undeclared_head(self, scope: Scope) -> ASGIApp | None:
        """Return a 405 response for a HEAD request to a path that does not support HEAD.

        Returns None for all other requests. Without this check, FastAPI would run the path's GET
        handler, which may write to the audit log or start a stream.
        """
        if scope.get("method") != "HEAD":
            return None
        routes = error_map.find_routes_of_path(self, scope)
        if not routes or any("HEAD" in (route.methods or ()) for route in routes):
            return None
        scope["route"] = routes[0]  # for the request log and the metrics
        return error_map.refuse_method(routes)


def application(
    title: str, *routers: APIRouter, deferred: Sequence[DeferredRoutes] = ()
) -> Application:
    """Build a FastAPI application that serves the routes of `routers`.

    A request is matched against the routers in the given order. The routes in `deferred` are loaded
    only when a request first needs them.
    """
    app = Application(title, deferred)
    for router in routers:
        app.router.routes.extend(router.routes)
    return app
