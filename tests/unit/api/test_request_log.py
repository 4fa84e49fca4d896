"""The request log records a route's template, never a path or body that the caller supplied."""

import asyncio
import json

import pytest
import structlog
from starlette.types import Message, Receive, Scope, Send

from strongroom.cluster.api.request_log import RequestLog
from strongroom.cluster.protocol.ids import is_id
from tests.unit.api.lab import ApiLab, send_request

CANARY = "canary-8f3a"


async def test_post_request_is_logged_with_its_route_template(lab: ApiLab) -> None:
    await lab.request("POST", "/v1/secrets?name=db", b"value")
    with structlog.testing.capture_logs() as events:
        await lab.request("POST", "/v1/secrets/db/versions", CANARY.encode())
    (event,) = [event for event in events if event["event"] == "request.answered"]
    assert event["route"] == "/v1/secrets/{name}/versions"
    assert event["method"] == "POST"
    assert event["status"] == 200
    assert event["address"] == "10.0.0.1"
    assert event["caller"] == "spiffe://lab.example/operator/ada"
    assert event["ms"] == 0.0
    assert CANARY not in repr(events)


async def test_successful_get_request_is_not_logged(lab: ApiLab) -> None:
    with structlog.testing.capture_logs() as events:
        assert (await lab.request("GET", "/v1/secrets")).status == 200
        assert (await lab.send_anonymously("HEAD", "/healthz")).status == 200
    assert events == []


@pytest.mark.parametrize(
    ("target", "status"), [(f"/v1/secrets/{CANARY}", 404), (f"/{CANARY}", 404)]
)
async def test_failed_get_request_is_logged_without_its_path(
    lab: ApiLab, target: str, status: int
) -> None:
    with structlog.testing.capture_logs() as events:
        assert (await lab.request("GET", target)).status == status
    assert CANARY not in repr(events)
    assert [event["status"] for event in events] == [status]


async def test_anonymous_request_is_logged_with_its_address_only(lab: ApiLab) -> None:
    with structlog.testing.capture_logs() as events:
        await lab.request("GET", "/v1/secrets", as_="", address="10.9.9.9")
    (event,) = [event for event in events if event["event"] == "request.answered"]
    assert event["caller"] == ""
    assert event["address"] == "10.9.9.9"


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [("POST", "/v1/secrets?name=db", 201), ("GET", "/v1/secrets/none", 404), ("GET", "/none", 404)],
)
async def test_request_id_is_in_the_response_and_the_log(
    lab: ApiLab, method: str, target: str, status: int
) -> None:
    sent = "b" * 26
    with structlog.testing.capture_logs() as events:
        response = await lab.request(method, target, b"v", headers={"strongroom-request-id": sent})
    assert response.status == status
    assert response.headers["strongroom-request-id"] == sent
    assert [event["request_id"] for event in events] == [sent]


@pytest.mark.parametrize("sent", ["", CANARY, CANARY + "\r\nx: y", "b" * 27])
async def test_malformed_request_id_is_replaced_in_response_and_log(lab: ApiLab, sent: str) -> None:
    with structlog.testing.capture_logs() as events:
        response = await lab.request("GET", "/none", headers={"strongroom-request-id": sent})
    drawn = response.headers["strongroom-request-id"]
    assert is_id(drawn)
    assert [event["request_id"] for event in events] == [drawn]
    assert CANARY not in repr((events, response.headers))


async def test_request_id_is_in_the_log_context_only_during_the_request(lab: ApiLab) -> None:
    seen = []

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        seen.append(structlog.contextvars.get_contextvars())
        await send({"type": "http.response.start", "status": 200, "headers": []})

    clock, entropy = lab.control.clock, lab.control.entropy
    log = RequestLog(app, clock, entropy, lab.metrics, "api")
    await send_request(log, "GET", "/", headers={"strongroom-request-id": "c" * 26})
    assert seen == [{"request_id": "c" * 26}]
    assert structlog.contextvars.get_contextvars() == {}


@pytest.mark.parametrize(("method", "code"), [("GET", "unavailable"), ("POST", "outcome_unknown")])
async def test_cancelled_request_gets_503(lab: ApiLab, method: str, code: str) -> None:
    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        raise asyncio.CancelledError

    log = RequestLog(app, lab.control.clock, lab.control.entropy, lab.metrics, "api")
    sent: list[Message] = []

    async def send(message: Message) -> None:
        sent.append(message)

    scope = {"type": "http", "method": method, "headers": [], "path": "/"}
    with pytest.raises(asyncio.CancelledError):
        await log(scope, None, send)
    assert [message.get("status") for message in sent] == [503, None]
    assert json.loads(sent[1]["body"])["code"] == code


async def test_request_metrics_use_route_templates_not_raw_paths(lab: ApiLab) -> None:
    await lab.request("GET", "/v1/secrets")
    await lab.request("GET", f"/{CANARY}")
    await lab.request(CANARY, "/v1/secrets")
    text = lab.metrics.render().decode()
    counted = [line for line in text.splitlines() if line.startswith("strongroom_requests_total")]
    labels = 'listener="api",method="{}",route="{}",status="{}"'
    assert f"strongroom_requests_total{{{labels.format('GET', '/v1/secrets', 200)}}} 1.0" in counted
    assert f"strongroom_requests_total{{{labels.format('other', '', 404)}}} 1.0" in counted
    assert CANARY not in text
