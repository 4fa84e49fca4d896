"""Middleware that gives each request an id, and logs its route, status, client and duration.

The request id appears in the response and in every log event of the request. If the client sends no
valid id, a new id is generated. Nothing else that a client sends is copied into the response's
headers.

The log shows the route's template instead of the actual path, because the client controls the path.
Successful reads are not logged, because there are too many.

This middleware also sends the error response if the manager stops during a request. uvicorn would
send a 500, which does not make clients try another manager.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

import structlog
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from strongroom.cluster.api.error_map import error_response
from strongroom.cluster.api.peer import caller_of
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import OutcomeUnknown, Unavailable
from strongroom.cluster.protocol.ids import is_id

log = structlog.get_logger(__name__)

HTTP_ERROR: Final = 400
_READS: Final = frozenset({"GET", "HEAD", "LIST"})
REQUEST_ID_HEADER: Final = "strongroom-request-id"
REQUEST_ID: Final = "strongroom.request_id"
"""The key under which the request id is stored in the ASGI scope."""
_HEADER: Final = REQUEST_ID_HEADER.encode()
RENEW: Final = "strongroom.renew"
"""The ASGI scope key that marks a request whose client must renew its certificate early.

The response then has a header that asks the client to do so.
"""
_RENEW_HEADER: Final = b"strongroom-renew"
MANAGERS: Final = "strongroom.managers"
"""The key under which a request's ASGI scope holds the API addresses of the managers.

The addresses are sent to an operator's client in a response header, so that the client can try
another manager.
"""
_MANAGERS_HEADER: Final = b"strongroom-managers"


class RequestCounters:
    """The base class for request metrics. Its methods do nothing unless they are overridden."""

    def request(self, listener: str, method: str, route: str, status: int, took_s: float) -> None:
        """Count a completed request in the metrics.

        `route` is the route's path template, or "" if no route matched.
        """

    def refusing(self, _listener: str, _reasons: Iterable[str], /) -> Callable[[str], None]:
        """Return a callback that an HTTP server calls each time it refuses a client.

        The callback takes the reason, and counts it in the metrics. `_listener` is the server's
        name. `_reasons` lists all possible reasons.
        """
        return lambda _reason: None


@dataclass(slots=True)
class RequestLog:
    """ASGI middleware that logs requests and counts them in the metrics."""

    app: ASGIApp
    clock: Clock
    entropy: Entropy
    metrics: RequestCounters
    listener: str

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request to the wrapped application, and log the outcome."""
        if scope["type"] != "http":
            await self.app(scope, receive, send)
            return
        started_s = self.clock.monotonic_s()
        status = 0
        request_id = sent_request_id(scope) or self.entropy.id()
        scope[REQUEST_ID] = request_id

        async def send_with_headers(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
                message["headers"] = [
                    *message.get("headers", ()),
                    (_HEADER, request_id.encode()),
                    *([(_RENEW_HEADER, b"1")] if scope.get(RENEW) else ()),
                    *([(_MANAGERS_HEADER, scope[MANAGERS])] if scope.get(MANAGERS) else ()),
                ]
            await send(message)

        bound = structlog.contextvars.bind_contextvars(request_id=request_id)
        try:
            await self.app(scope, receive, send_with_headers)
        except asyncio.CancelledError:
            if not status:
                await error_response(_interruption_error(scope["method"]))(
                    scope, receive, send_with_headers
                )
            raise
        finally:
            status = status or 500
            structlog.contextvars.reset_contextvars(**bound)
            took_s = self.clock.monotonic_s() - started_s
            self.metrics.request(self.listener, scope["method"], _route(scope), status, took_s)
            if scope["method"] not in _READS or status >= HTTP_ERROR:
                self._log(scope, status, took_s, request_id)

    def _log(self, scope: Scope, status: int, took_s: float, request_id: str) -> None:
        caller = caller_of(scope)
        client = scope.get("client")
        log.info(
            "request.answered",
            method=scope["method"],
            route=_route(scope),
            status=status,
            caller=str(caller.identity) if caller else "",
            address=client[0] if client else "",
            ms=round(took_s * 1000, 1),
            request_id=request_id,
        )


def _interruption_error(method: str) -> Unavailable:
    """Return the error to send if the manager stops while it is handling a request.

    `method` is the request's HTTP method. A read gets Unavailable. A write gets OutcomeUnknown,
    because it may have been applied.
    """
    return Unavailable() if method in _READS else OutcomeUnknown()


def sent_request_id(scope: Scope) -> str:
    """Return the request id that the client sent, or "" if it is absent or invalid."""
    for name, value in scope["headers"]:
        if name == _HEADER:
            text = value.decode("latin-1")
            return text if is_id(text) else ""
    return ""


def _route(scope: Scope) -> str:
    return str(getattr(scope.get("route"), "path", ""))
