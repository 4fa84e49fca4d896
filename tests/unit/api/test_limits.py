"""Limits on rate, concurrency and size keep one caller from shutting out the others."""

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping, Sequence
from types import FrameType
from typing import Annotated, Any

import pytest
import structlog
from fastapi import APIRouter, FastAPI, Query, Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send
from starlette.websockets import WebSocket

from strongroom.cluster.api.application import QUERY_PARAMETERS, application
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.limits import Limits, Rate, RateLimiter
from strongroom.cluster.api.refused import LimitedLog, Refused
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from tests.harness.fakes.clock import ManualClock
from tests.unit.api.lab import ApiResponse, build_caller, send_request

pytestmark = pytest.mark.threat("T-16")


PLENTY = Rate(per_s=1_000, burst=1_000)


class LimitedApp:
    """A stub ASGI application behind the `Limits` middleware, which limits the rate, size and
    concurrency of requests. A test can pause the application to keep requests in progress.
    """

    def __init__(
        self, rate: Rate = PLENTY, sessions: Rate = PLENTY, concurrency: int = 8, reserved: int = 0
    ) -> None:
        self.clock = ManualClock()
        self.seen: list[str] = []
        self.refused: Counter[Refused] = Counter()
        self.go_on = asyncio.Event()
        self.go_on.set()
        self.sent = asyncio.Event()
        """Clear this event to keep request bodies from arriving."""
        self.sent.set()
        self.limits = Limits(
            self.application,
            RateLimiter(rate, self.clock),
            RateLimiter(sessions, self.clock),
            concurrency,
            lambda _path: 10,
            LimitedLog(self.clock, "api"),
            self.count,
            reserved,
        )

    def count(self, why: Refused) -> None:
        self.refused[why] += 1

    async def application(
        self,
        scope: Scope,
        receive: Receive,
        send: Send,
    ) -> None:
        self.seen.append(scope["client"][0])
        await receive()
        await self.go_on.wait()
        await send({"type": "http.response.start", "status": 200, "headers": []})

    async def request(
        self,
        address: str = "10.0.0.1",
        kind: str = "http",
        length: bytes | None = b"0",
        body: bytes = b"",
        as_: str = "",
        certificate: str = "",
    ) -> int:
        """Send a request through the rate-limiting middleware, and return its HTTP status. A
        rejected WebSocket counts as 403.

        `length` is the Content-Length header, or None for a chunked body. `as_` identifies the
        caller: an operator's name, or `node/NAME` for a node.
        """
        sent: list[MutableMapping[str, Any]] = []

        async def receive() -> MutableMapping[str, Any]:
            if length != b"0":
                await self.sent.wait()
            return {"type": "http.request", "body": body}

        async def send(message: MutableMapping[str, Any]) -> None:
            sent.append(message)

        headers = [(b"content-length", length)]
        if length is None:
            headers = [(b"transfer-encoding", b"chunked")]
        kind_of, _, name = as_.rpartition("/")
        caller = build_caller(IdentityKind(kind_of or "operator"), name) if name else None
        if caller is not None and certificate:
            caller = caller._replace(fingerprint=certificate)
        scope = {
            "type": kind, "path": "/", "client": (address, 1), "headers": headers,
            "state": {"strongroom.caller": caller},
        }  # fmt: skip
        await self.limits(scope, receive, send)
        return 403 if sent[0]["type"] == "websocket.close" else int(sent[0]["status"])


async def test_rate_limit_is_per_caller_and_refills_over_time() -> None:
    limited = LimitedApp(rate=Rate(per_s=1, burst=3))
    assert [await limited.request() for _ in range(5)] == [200, 200, 200, 429, 429]
    assert await limited.request("10.0.0.2") == 200
    limited.clock.advance(2)
    assert [await limited.request() for _ in range(3)] == [200, 200, 429]
    assert len(limited.seen) == 6
    assert limited.refused == {Refused.RATE: 3}


async def test_one_callers_slow_requests_leave_room_for_others() -> None:
    limited = LimitedApp(concurrency=8)
    limited.go_on.clear()
    async with asyncio.TaskGroup() as group:
        for _ in range(4):
            group.create_task(limited.request())
        await asyncio.sleep(0)
        assert await limited.request() == 429
        other = group.create_task(limited.request("10.0.0.2"))
        await asyncio.sleep(0)
        limited.go_on.set()
    assert other.result() == 200
    assert await limited.request() == 200
    assert limited.refused == {Refused.CONCURRENCY: 1}


@pytest.mark.parametrize("length", [b"11", b"99999999999999999999999", b"-1", b"1e3", b""])
async def test_excessive_or_malformed_content_length_gets_413(length: bytes) -> None:
    limited = LimitedApp()
    assert await limited.request(length=length) == 413
    assert limited.seen == []
    assert limited.refused == {Refused.BODY: 1}


async def test_oversized_chunked_body_is_refused_before_the_handler_runs() -> None:
    limited = LimitedApp()
    assert await limited.request(length=None, body=b"x" * 11) == 413
    assert limited.refused == {Refused.BODY: 1}
    assert limited.seen == []
    assert await limited.request(length=None, body=b"x" * 10) == 200


async def test_websocket_sessions_have_a_separate_rate_limit() -> None:
    limited = LimitedApp(sessions=Rate(per_s=1, burst=2))
    responses = [await limited.request(kind="websocket") for _ in range(3)]
    assert responses[2] == 403
    assert 403 not in responses[:2]
    assert await limited.request() == 200
    assert limited.refused == {Refused.SESSIONS: 1}


@pytest.mark.parametrize(
    ("reason", "sent"),
    [("rate", {}), ("sessions", {"kind": "websocket"}), ("body", {"length": b"11"})],
)
async def test_caller_over_a_limit_is_logged_once_with_the_reason(
    reason: str, sent: dict[str, Any]
) -> None:
    """Without this log line, an operator could not see who floods the API with read requests or
    agent connections. It is written only once, so that the flood does not fill the log too.
    """
    allowed = 0 if reason == "body" else 2
    limited = LimitedApp(Rate(per_s=1, burst=2), Rate(per_s=1, burst=2))
    with structlog.testing.capture_logs() as events:
        for _ in range(allowed):
            await limited.request(as_="ada", **sent)
        assert events == []
        for _ in range(3):
            assert await limited.request(as_="ada", **sent) >= 403
    assert [(event["event"], event["caller"]) for event in events] == [
        ("request.limited", "spiffe://lab.example/operator/ada")
    ]
    assert events[0]["reason"] == reason


async def test_caller_is_not_logged_as_throttled_if_other_callers_overloaded_the_api():
    limited = LimitedApp(concurrency=4)
    limited.go_on.clear()
    with structlog.testing.capture_logs() as events:
        async with asyncio.TaskGroup() as group:
            for name in ("ada", "ada", "bob", "joe"):
                group.create_task(limited.request(as_=name))
            await asyncio.sleep(0)
            assert await limited.request(as_="eve") == 429
            assert events == []
            assert await limited.request(as_="ada") == 429
            limited.go_on.set()
    assert [(event["caller"], event["reason"]) for event in events] == [
        ("spiffe://lab.example/operator/ada", "concurrency")
    ]
    assert limited.refused == {Refused.CONCURRENCY: 2}


async def count_admitted(limited: LimitedApp, requests: Iterable[Mapping[str, Any]]) -> int:
    """Send the requests concurrently, and return how many of them the `Limits` middleware accepts
    instead of rejecting at once.
    """
    tasks = [asyncio.ensure_future(limited.request(**options)) for options in requests]
    for _ in range(3):
        await asyncio.sleep(0)
    held = sum(not task.done() for task in tasks)
    limited.go_on.set()
    limited.sent.set()
    await asyncio.gather(*tasks)
    return held


@pytest.mark.threat("T-72")
async def test_all_certificates_of_one_identity_count_toward_the_same_request_limits() -> None:

    def requests(count: int, kind: str = "http") -> list[dict[str, Any]]:
        return [{"as_": "node/n1", "certificate": f"c{n}", "kind": kind} for n in range(count)]

    limited = LimitedApp(Rate(per_s=1, burst=3), Rate(per_s=1, burst=2))
    assert [await limited.request(**options) for options in requests(4)] == [200, 200, 200, 429]
    upgrades = [await limited.request(**options) for options in requests(3, "websocket")]
    assert upgrades.count(403) == 1
    limited = LimitedApp(concurrency=8)
    limited.go_on.clear()
    assert await count_admitted(limited, requests(20)) == 4


@pytest.mark.threat("T-72")
@pytest.mark.parametrize("body", ["comes", "does not come"])
async def test_request_flood_from_nodes_does_not_lock_out_an_admin(body: str) -> None:
    """The API handles a limited number of requests at once, and reserves part of that capacity for
    operators. An admin's request must succeed even while many nodes and one other operator flood
    the API.
    """
    limited = LimitedApp(concurrency=16, reserved=8)
    (limited.go_on if body == "comes" else limited.sent).clear()
    nodes = [{"as_": f"node/n{n % 50}", "length": b"3", "body": b"abc"} for n in range(500)]
    results = [asyncio.ensure_future(limited.request(**options)) for options in nodes]
    await asyncio.sleep(0)
    assert len(results) - limited.refused[Refused.CONCURRENCY] == 8
    eve = [
        asyncio.ensure_future(limited.request(as_="eve", length=b"3", body=b"abc"))
        for _ in range(99)
    ]
    await asyncio.sleep(0)
    admin = asyncio.ensure_future(limited.request(as_="admin", length=b"3", body=b"abc"))
    await asyncio.sleep(0)
    assert not admin.done()
    limited.go_on.set()
    limited.sent.set()
    assert await admin == 200
    await asyncio.gather(*results, *eve)


@pytest.mark.threat("T-72")
async def test_stalled_uploads_do_not_block_requests_without_a_body() -> None:
    limited = LimitedApp(concurrency=8)
    limited.sent.clear()
    results = [
        asyncio.ensure_future(limited.request(f"10.0.0.{n}", length=b"3")) for n in range(100)
    ]
    await asyncio.sleep(0)
    assert limited.refused == {Refused.CONCURRENCY: 92}
    assert await limited.request("10.0.1.1") == 200
    limited.sent.set()
    await asyncio.gather(*results)


async def test_rate_limiter_tracks_a_bounded_number_of_callers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limiter = RateLimiter(Rate(per_s=1, burst=1), ManualClock())
    monkeypatch.setattr("strongroom.cluster.api.limits.CALLERS_REMEMBERED", 100)
    remembered: Callable[[], int] = lambda: len(limiter._buckets)  # noqa: E731
    for number in range(1_000):
        assert limiter.allow(str(number))
    assert remembered() == 100
    assert not limiter.allow("999")


async def test_addresses_of_one_ipv6_network_share_a_rate_limit() -> None:
    """A single IPv6 host can send from any address of its /64 network. If each address had its own
    rate limit, that host could evade the limit by changing addresses.
    """
    limited = LimitedApp(rate=Rate(per_s=1, burst=2))
    results = [await limited.request(f"2001:db8::{number}") for number in range(3)]
    assert results == [200, 200, 429]
    assert await limited.request("2001:db8:0:1::1") == 200


@pytest.mark.control("T-16", without="cluster/api/limits.py::Limits")
async def test_request_flood_reaches_the_handler_without_the_limits_middleware() -> None:
    limited = LimitedApp(rate=Rate(per_s=1, burst=3))
    assert [await limited.request(length=b"99") for _ in range(10)].count(413) == 3
    assert limited.seen == []
    bare, sent = LimitedApp(), []

    async def receive() -> MutableMapping[str, Any]:
        return {"type": "http.request", "body": b"x" * 99}

    async def send(message: MutableMapping[str, Any]) -> None:
        sent.append(message["status"])

    for _ in range(10):
        await bare.application({"client": ("10.0.0.1", 1)}, receive, send)
    assert sent == [200] * 10


# --- queries -------------------------------------------------------------------------------------

ROUTES = {"takes": "/takes", "takes no query": "/none", "is FastAPI's": "/whole", "is not": "/not"}


def build_query_app() -> FastAPI:
    """Return a FastAPI application for testing the parsing of query strings. It has HTTP routes
    that take query parameters, one that takes none, and a WebSocket route.
    """
    router = APIRouter()

    @router.get("/takes")
    async def takes(request: Request, label: Annotated[Sequence[str], Query()] = ()) -> Response:
        return json_response(len(label))

    @router.get("/none")
    async def none(request: Request) -> Response:
        return json_response({})

    @router.get("/whole")
    async def whole(label: Annotated[list[str], Query()]) -> int:
        return len(label)

    @router.websocket("/socket")
    async def socket(opened: WebSocket, label: Annotated[list[str], Query()]) -> None:
        await opened.accept()
        await opened.send_text(str(len(label)))
        await opened.close()

    return application("test", router)


async def profile_request(app: FastAPI, path: str, parameters: int) -> tuple[ApiResponse, int]:
    """Send a GET request with the given number of query parameters. Return the response and, as a
    measure of CPU cost, the number of function calls made while handling it.
    """
    return await count_calls(send_request(app, "GET", f"{path}?{build_query(parameters)}"))


async def profile_upgrade(app: FastAPI, parameters: int) -> tuple[list[dict[str, Any]], int]:
    """Open a WebSocket to `app` with the given number of query parameters. Return the ASGI messages
    that `app` sent and, as a measure of CPU cost, the number of function calls made.
    """
    sent: list[dict[str, Any]] = []

    async def receive() -> MutableMapping[str, Any]:
        return {"type": "websocket.connect"}

    async def send(message: MutableMapping[str, Any]) -> None:
        sent.append(dict(message))

    async def opened() -> list[dict[str, Any]]:
        await app(
            {
                "type": "websocket", "path": "/socket", "raw_path": b"/socket", "headers": [],
                "query_string": build_query(parameters).encode(), "scheme": "wss", "root_path": "",
                "subprotocols": [], "client": ("10.0.0.1", 1), "server": ("m1", 7443),
            },
            receive,
            send,
        )  # fmt: skip
        return sent

    return await count_calls(opened())


async def count_calls[T](call: Awaitable[T]) -> tuple[T, int]:
    """Await `call`, and return its result together with the number of Python and C function calls
    made meanwhile. That number measures CPU cost without depending on timing.
    """
    steps = 0

    def count(_frame: FrameType, event: str, _argument: object) -> None:
        nonlocal steps
        steps += event in {"call", "c_call"}

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        response = await call
    finally:
        sys.setprofile(before)
    return response, steps


def build_query(parameters: int) -> str:
    """Return a query string with the given number of parameters."""
    return "&".join(["label="] * parameters)


@pytest.mark.parametrize("path", ROUTES.values(), ids=ROUTES)
async def test_query_with_over_256_parameters_is_refused_without_parsing(path: str) -> None:
    """10,000 query parameters fit within the size limit of a request. If the manager parsed them
    before refusing the request, a client could cheaply waste its CPU time.
    """
    app = build_query_app()
    await profile_request(app, path, QUERY_PARAMETERS)  # warm up caches
    most, reading = await profile_request(app, path, QUERY_PARAMETERS)
    refused = [await profile_request(app, path, parameters) for parameters in (257, 1_000, 10_000)]
    assert most.status == (404 if path == "/not" else 200)
    for response, _ in refused:
        assert response.status == 400
        assert response.body["code"] == "invalid_request"
        assert response.body["message"] == "the query has more than 256 parameters; send fewer"
    assert len({steps for _, steps in refused}) == 1, "it was looked into"
    assert refused[0][1] < reading


async def test_websocket_query_with_too_many_parameters_is_refused_unparsed() -> None:
    app = build_query_app()
    await profile_upgrade(app, QUERY_PARAMETERS)  # warm up caches
    opened, reading = await profile_upgrade(app, QUERY_PARAMETERS)
    refused = [await profile_upgrade(app, parameters) for parameters in (257, 1_000, 10_000)]
    assert [message["type"] for message in opened] == [
        "websocket.accept", "websocket.send", "websocket.close",
    ]  # fmt: skip
    assert opened[1]["text"] == str(QUERY_PARAMETERS)
    for sent, _ in refused:
        assert sent == [{"type": "websocket.close"}]
    assert len({steps for _, steps in refused}) == 1, "it was looked into"
    assert refused[0][1] < reading


@pytest.mark.parametrize("path", ["/takes", "/whole"])
async def test_all_query_parameters_are_parsed_if_their_number_is_within_the_limit(path: str):
    for parameters in (1, 255, QUERY_PARAMETERS):
        response, _ = await profile_request(build_query_app(), path, parameters)
        assert response.content == str(parameters).encode()
