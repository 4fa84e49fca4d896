"""Every API request goes through FastAPI's middleware and validation, and through Strongroom's
error handlers.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import Any

import pytest
import structlog
from fastapi import APIRouter, FastAPI, Request
from fastapi.routing import APIRoute
from starlette.requests import ClientDisconnect
from starlette.responses import Response

from strongroom.cluster.api.application import application
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.router import Router, operation_of
from strongroom.cluster.protocol.api.declaration import operation
from strongroom.cluster.store.records.services import FailureAction
from tests.harness.components.applications import build_mocked_applications
from tests.unit.api.lab import ApiLab, send_request

CANARY = "canary-51d0"
LISTENERS = ("api", "join", "metrics", "admin")


async def request_all_routes(app: FastAPI) -> dict[str, int]:
    """Send an unauthenticated request to every route of `app`. Return a dict from "METHOD path" to
    the HTTP status of the response.
    """
    return {
        f"{method} {route.path}": (
            await send_request(app, method, re.sub("{.*?}", "1", route.path))
        ).status
        for route in app.routes
        if isinstance(route, APIRoute)
        for method in route.methods
    }


@pytest.mark.parametrize("listener", LISTENERS)
def test_api_routes_use_the_standard_fastapi_route_class(listener: str) -> None:
    """A custom route class would depend on FastAPI's internals, and could skip a route's injected
    dependencies.
    """
    routes = build_mocked_applications()[listener].routes
    assert {type(route) for route in routes if operation_of(route)} == {APIRoute}


@pytest.mark.parametrize("listener", LISTENERS)
async def test_no_route_bypasses_a_middleware_that_denies_all_requests(listener: str) -> None:
    app = build_mocked_applications()[listener]
    app.add_middleware(lambda _app: json_response({}, 403))
    assert set((await request_all_routes(app)).values()) == {403}


async def test_head_requests_are_served_only_on_routes_that_declare_the_method(lab: ApiLab) -> None:
    refused = await lab.request("HEAD", "/v1/secrets")
    assert refused.status == 405
    assert refused.headers.get("allow") == "GET, POST"
    assert (await lab.request("HEAD", "/nowhere")).status == 404
    assert (await lab.send_anonymously("HEAD", "/healthz")).status == 200


# --- query parameters ----------------------------------------------------------------------------


def build_recording_app(calls: list[dict[str, Any]]) -> FastAPI:
    """Return a FastAPI application with one route, which appends the parsed path and query
    parameters of each request to `calls`.
    """
    router = Router()

    @operation("GET", "/plain/{name}")
    def declared(
        name: str,
        *,
        text: str = "none",
        label: Sequence[str] = (),
        keep: int | None = None,
        wait_s: float = 0.5,
        action: FailureAction | None = None,
    ) -> dict[str, object]: ...

    @router.public(declared)
    async def plain(
        request: Request,
        name: str,
        *,
        text: str = "none",
        label: Sequence[str] = (),
        keep: int | None = None,
        wait_s: float = 0.5,
        action: FailureAction | None = None,
    ) -> Response:
        calls.append(
            {
                "name": name, "text": text, "label": list(label), "keep": keep,
                "wait_s": wait_s, "action": action,
            }
        )  # fmt: skip
        return json_response({})

    return application("test", router)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", {"text": "none", "label": [], "keep": None, "wait_s": 0.5}),
        ("text=a%20b+c&other=1", {"text": "a b c"}),
        ("text=&text=last", {"text": "last"}),
        ("text=", {"text": ""}),
        ("text=%C3%A9%FF", {"text": "\u00e9\ufffd"}),
        ("label=b&label=a", {"label": ["b", "a"]}),
        ("keep=-3&wait_s=2", {"keep": -3, "wait_s": 2.0}),
        ("wait_s=1.25&action=rollback", {"wait_s": 1.25, "action": FailureAction.ROLLBACK}),
        ("wait_s=1e3", {"wait_s": 1000.0}),
        ("keep=%2B3", {"keep": 3}),
    ],
)
async def test_query_parameters_are_decoded_to_their_declared_types(
    query: str, expected: dict[str, object]
) -> None:
    calls: list[dict[str, Any]] = []
    app = build_recording_app(calls)
    assert (await send_request(app, "GET", f"/plain/db?{query}")).status == 200
    (first,) = calls
    assert {name: first[name] for name in expected} == expected


@pytest.mark.parametrize(
    "query", ["keep=x", "keep=", "keep=1.5", "wait_s=x", "wait_s=", "action=PAUSE", "keep=1&keep=y"]
)
async def test_invalid_query_parameter_gets_400_that_names_it(query: str) -> None:
    calls: list[dict[str, Any]] = []
    response = await send_request(build_recording_app(calls), "GET", f"/plain/db?{query}")
    assert response.status == 400
    assert response.body["code"] == "invalid_request"
    name = query.partition("=")[0]
    assert response.body["message"] == f"the request is not valid in its query parameter `{name}`"
    assert calls == []


async def test_missing_required_query_parameter_gets_400(lab: ApiLab) -> None:
    response = await lab.request("POST", "/v1/secrets?nam=db", b"value")
    assert response.status == 400
    assert response.body["message"] == "the request is not valid in its query parameter `name`"


# --- errors in handlers --------------------------------------------------------------------------


def build_failing_app(error: Exception) -> FastAPI:
    router = APIRouter()

    @router.get("/{anything}")
    async def fail(request: Request, anything: str) -> Response:
        raise error

    return application("test", router)


async def test_unexpected_exception_is_logged_without_its_text_and_reraised() -> None:
    app = build_failing_app(ValueError(CANARY))
    with structlog.testing.capture_logs() as events, pytest.raises(ValueError, match=CANARY):
        await send_request(app, "GET", f"/{CANARY}")
    assert CANARY not in repr(events)
    (event,) = events
    assert event["event"] == "request.failed"
    assert event["error"] == "ValueError"
    assert event["file"] == "test_application.py"
    assert event["path"] == "/{anything}"


async def test_client_disconnect_is_not_logged_as_an_error() -> None:
    with structlog.testing.capture_logs() as events:
        assert (
            await send_request(build_failing_app(ClientDisconnect()), "GET", "/x")
        ).status == 400
    assert events == []


async def test_cancellation_of_a_request_propagates() -> None:
    started = asyncio.Event()
    router = APIRouter()

    @router.get("/waits")
    async def waits(request: Request) -> Response:
        started.set()
        await asyncio.Event().wait()
        return json_response({})

    pending = asyncio.create_task(send_request(application("test", router), "GET", "/waits"))
    async with asyncio.timeout(20):
        await started.wait()
        pending.cancel()
        with pytest.raises(asyncio.CancelledError):
            await pending
