"""Translates errors to HTTP responses.

FastAPI's own validation errors quote the request's body, which may contain a secret. The handlers
here say only what is wrong and where. They never quote the input.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
import structlog
from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect
from starlette.responses import Response
from starlette.routing import Match, Route
from starlette.types import Receive, Scope, Send

from strongroom.cluster.host.tracebacks import describe_failure
from strongroom.cluster.protocol import errors

log = structlog.get_logger(__name__)

CLIENT_GONE: Final = 400
PART_BYTES: Final = 8 * 1024 * 1024
REVISION_HEADER: Final = "strongroom-revision"
_REVISION: Final = "strongroom.revision"
"""The ASGI scope key for a callback that returns the store's revision.

`add_revision_header` sets it for authenticated requests. The error handler uses it, so that error
responses have a revision header too.
"""


def error_response(error: errors.ClusterError, headers: dict[str, str] | None = None) -> Response:
    """Return an error as JSON: `code`, `message`, `retryable`, and `reason` if it has one."""
    return json_response(error.to_json(), error.status, headers)


def add_revision_header(request: Request, revision: Callable[[], str]) -> None:
    """Make any error response to `request` carry the store's revision in a header."""
    request.scope[_REVISION] = revision


class _LargeResponse(Response):
    """A response that is sent in parts, because encrypting it at once would hold the event loop."""

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        start = {"status": self.status_code, "headers": self.raw_headers}
        await send({"type": "http.response.start", **start})
        for at in range(0, len(self.body), PART_BYTES):
            await asyncio.sleep(0)
            part, has_more = self.body[at : at + PART_BYTES], at + PART_BYTES < len(self.body)
            await send({"type": "http.response.body", "body": part, "more_body": has_more})


def json_response(
    content: object, status: int = 200, headers: dict[str, str] | None = None
) -> Response:
    """Return `content` as a JSON response with `Cache-Control: no-store`."""
    body = msgspec.json.encode(content)
    return (Response if len(body) <= PART_BYTES else _LargeResponse)(
        body,
        status,
        {"cache-control": "no-store", **(headers or {})},
        media_type="application/json",
    )


def install(app: FastAPI) -> None:
    """Replace FastAPI's error handlers with ours."""
    for kind, handler in _HANDLERS.items():
        app.add_exception_handler(kind, handler)
    app.add_exception_handler(Exception, _unexpected_error)


async def _cluster_error(request: Request, error: Exception) -> Response:
    if not isinstance(error, errors.ClusterError):
        raise error
    revision = request.scope.get(_REVISION)
    return error_response(error, {REVISION_HEADER: revision()} if revision else None)


async def _validation_error(_request: Request, _error: Exception) -> Response:
    """Refuse a request whose path does not have the declared types, without quoting it."""
    return error_response(errors.InvalidRequest("the request is not valid in its path"))


async def _http_error(request: Request, error: Exception) -> Response:
    status = error.status_code if isinstance(error, HTTPException) else 500
    if status == errors.MethodNotAllowed.status:
        return refuse_method(find_routes_of_path(request.app, request.scope))
    if status == errors.NotFound.status:
        message = "there is no such path; see /openapi.json"
        return error_response(errors.NotFound(message, reason=errors.Reason.NO_SUCH_PATH))
    return json_response(errors.InvalidRequest("the request is not valid").to_json(), status)


def find_routes_of_path(app: FastAPI, scope: Scope) -> list[Route]:
    """Return the routes that match a request's path, whatever their methods are."""
    routes = (route for route in app.routes if isinstance(route, Route))
    return [route for route in routes if route.matches(scope)[0] is not Match.NONE]


def refuse_method(routes: list[Route]) -> Response:
    """Return a 405 response whose Allow header lists the methods of all `routes`.

    FastAPI's own response would list only the first route's methods.
    """
    methods = sorted({method for route in routes for method in route.methods or ()})
    return error_response(errors.MethodNotAllowed(), {"allow": ", ".join(methods)})


async def _client_disconnected(_request: Request, _error: Exception) -> Response:
    # The client does not get it; without this handler each disconnect would be logged as an error.
    return Response(status_code=CLIENT_GONE)


async def _unexpected_error(request: Request, error: Exception) -> Response:
    # The exception's text may quote the input, so only its type and place are logged.
    place = error.__traceback__
    while place is not None and place.tb_next is not None:
        place = place.tb_next
    log.error(
        "request.failed",
        error=type(error).__name__,
        file=place.tb_frame.f_code.co_filename.rpartition("/")[2] if place else "",
        line=place.tb_lineno if place else 0,
        trace=describe_failure(error),
        path=getattr(request.scope.get("route"), "path", ""),
    )
    return error_response(errors.InternalFailure())


_HANDLERS: Final[dict[type[Exception], Callable[[Request, Exception], Awaitable[Response]]]] = {
    errors.ClusterError: _cluster_error,
    RequestValidationError: _validation_error,
    HTTPException: _http_error,
    ClientDisconnect: _client_disconnected,
}
"""The handler for each expected exception type. No listed type is a subclass of another."""
