"""Builds the FastAPI application of a listener from its routers, and calls simple routes directly.

Routes are copied into the application instead of included as routers: matching an included router
costs more than a short request itself. Routes are tried in order, so the busiest come first. A
query with too many parameters is refused before it is parsed.

FastAPI's layers also cost more than a short request. So `DirectRoutes` calls the functions of
simple routes without them. A simple route takes the request, path parameters that are strings, and
plain query parameters, and returns a response. FastAPI still describes these routes in
/openapi.json, and serves all other routes and every request that may be invalid, so that all
validation errors come from it. Either way the same route is chosen, and its errors get the same
answers (`error_map`). Source: docs/development/performance.md.
"""

import inspect
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from types import NoneType, UnionType
from typing import Annotated, Any, Final, TypeAlias, get_args, get_origin
from urllib.parse import parse_qsl

from fastapi import APIRouter, FastAPI, Request
from fastapi.params import Query
from fastapi.routing import APIRoute
from starlette.responses import Response
from starlette.routing import BaseRoute
from starlette.types import Receive, Scope, Send

from strongroom.cluster.api import error_map
from strongroom.cluster.api.error_map import response_to
from strongroom.cluster.api.router import Router as Router  # noqa: PLC0414
from strongroom.cluster.protocol.errors import InvalidRequest

Endpoint: TypeAlias = Callable[..., Awaitable[Response]]
Read: TypeAlias = Callable[[str], object]
"""Returns the value of a parameter's text, or None if FastAPI is to validate it."""

_WHOLE: Final = re.compile(r"-?[0-9]{1,15}")
_NUMBER: Final = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,15})?")
QUERY_PARAMETERS: Final = 256
"""The most in one request or WebSocket handshake. A request head has room for some 10,000, and an
unauthenticated client could make us parse them all."""
_MANY_PARAMETERS: Final = InvalidRequest(
    f"the query has more than {QUERY_PARAMETERS} parameters; send fewer"
)


@dataclass(frozen=True, slots=True)
class _Parameter:
    """One parameter of a query."""

    read: Read
    repeated: bool
    required: bool


@dataclass(frozen=True, slots=True)
class _Way:
    """A function that can be called directly, and its query parameters."""

    endpoint: Endpoint
    query: Mapping[str, _Parameter]
    required: frozenset[str]

    def arguments(self, query: bytes) -> dict[str, object] | None:
        """Return the arguments in a query, or None if FastAPI is to validate it."""
        arguments: dict[str, object] = {}
        repeated: dict[str, list[object]] = {}
        # Parsed as Starlette does; if a parameter is given twice, the last one counts.
        for name, text in parse_qsl(query.decode("latin-1"), keep_blank_values=True):
            parameter = self.query.get(name)
            if parameter is None:
                continue
            value = parameter.read(text)
            if value is None:
                return None
            if parameter.repeated:
                repeated.setdefault(name, []).append(value)
            else:
                arguments[name] = value
        arguments.update(repeated)
        return arguments if self.required <= arguments.keys() else None


@dataclass(frozen=True, slots=True)
class Found:
    """A route that serves a request, and its function's arguments."""

    route: APIRoute
    endpoint: Endpoint
    arguments: Mapping[str, object]

    async def answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request."""
        scope["route"] = self.route
        request = Request(scope, receive)
        try:
            response = await self.endpoint(request, **self.arguments)
        except Exception as error:
            response, foreseen = await response_to(request, error)
            if not foreseen:
                # As in Starlette: the error is answered, then raised again for the server.
                await response(scope, receive, send)
                raise
        await response(scope, receive, send)


class DirectRoutes:
    """Finds the routes that can be called directly."""

    def __init__(self) -> None:
        # By method and number of slashes in the path: path parameters contain none.
        self._by_place: dict[tuple[str, int], list[tuple[APIRoute, _Way | None]]] = {}

    def add(self, routes: Iterable[BaseRoute]) -> None:
        """Add routes in the order in which they are tried."""
        for route in routes:
            if isinstance(route, APIRoute):
                way = _way(route)
                for method in route.methods or ():
                    place = (method, route.path.count("/"))
                    self._by_place.setdefault(place, []).append((route, way))

    def find(self, scope: Scope) -> Found | None:
        """Return the route for a request, or None if FastAPI is to answer it."""
        path: str = scope["path"]
        for route, way in self._by_place.get((scope["method"], path.count("/")), ()):
            match = route.path_regex.match(path)
            if match is None:
                continue
            asked = None if way is None else way.arguments(scope["query_string"])
            if way is None or asked is None:
                return None
            asked.update(match.groupdict())
            return Found(route, way.endpoint, asked)
        return None


def _way(route: APIRoute) -> _Way | None:
    """Return how to call a route's function directly, or None if it is not simple."""
    endpoint: Callable[..., Any] = route.endpoint
    signature = inspect.signature(endpoint)
    gives = signature.return_annotation is Response and inspect.iscoroutinefunction(endpoint)
    given = {"request": Request, **dict.fromkeys(route.param_convertors, str)}
    query: dict[str, _Parameter] = {}
    for name, taken in signature.parameters.items():
        if name in given:
            if taken.annotation is not given.pop(name):
                return None
        elif (parameter := _parameter(taken)) is not None:
            query[name] = parameter
        else:
            return None
    if not gives or given:
        return None
    return _Way(endpoint, query, frozenset(name for name, one in query.items() if one.required))


def _parameter(taken: inspect.Parameter) -> _Parameter | None:
    """Return how a query parameter is parsed, or None if it is not plain."""
    kind, required = taken.annotation, taken.default is inspect.Parameter.empty
    if get_origin(kind) is Annotated:
        kind, *said = get_args(kind)
        if not all(isinstance(one, Query) and not (one.metadata or one.alias) for one in said):
            return None
    elif not isinstance(kind, type | UnionType):
        return None
    if kind == Sequence[str]:
        return _Parameter(str, repeated=True, required=required)
    read = _reader(kind)
    return read and _Parameter(read, repeated=False, required=required)


def _reader(kind: object) -> Read | None:
    """Return the parser for a type, or None if there is none."""
    if isinstance(kind, UnionType):
        kinds = [one for one in get_args(kind) if one is not NoneType]
        return _reader(kinds[0]) if len(kinds) == 1 else None
    if isinstance(kind, type) and issubclass(kind, StrEnum):
        return {member.value: member for member in kind}.get
    return {str: str, int: _whole, float: _number}.get(kind)  # type: ignore[call-overload,no-any-return]  # a type, or nothing that is found


def _whole(text: str) -> int | None:
    return int(text) if _WHOLE.fullmatch(text) else None


def _number(text: str) -> float | None:
    return float(text) if _NUMBER.fullmatch(text) else None


class Application(FastAPI):
    """A FastAPI application that calls simple routes directly."""

    def __init__(self, title: str) -> None:
        super().__init__(title=title, docs_url=None, redoc_url=None)
        error_map.install(self)
        self._direct = DirectRoutes()

    def take(self, router: APIRouter) -> None:
        """Add a router's routes after the existing ones."""
        self.router.routes.extend(router.routes)
        self._direct.add(router.routes)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request, or run one WebSocket."""
        http = scope["type"] == "http"
        if scope.get("query_string", b"").count(b"&") >= QUERY_PARAMETERS:
            if http:
                await error_map.error_response(_MANY_PARAMETERS)(scope, receive, send)
            else:
                # Closing before accepting answers the handshake with 403.
                await send({"type": "websocket.close"})
            return
        found = self._direct.find(scope) if http else None
        if found is None:
            await super().__call__(scope, receive, send)
        else:
            await found.answer(scope, receive, send)


def application(title: str, *routers: APIRouter) -> FastAPI:
    """Return an application with the routes of `routers`, tried in that order."""
    app = Application(title)
    for router in routers:
        app.take(router)
    return app
