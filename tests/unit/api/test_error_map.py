"""Errors become HTTP responses with a fixed code, and never echo the request's data."""

import json

import pytest
import structlog
from fastapi import FastAPI
from starlette.types import ASGIApp

from strongroom.cluster.api import error_map
from strongroom.cluster.protocol import errors
from tests.unit.api.lab import ApiLab, ApiResponse, send_request

CANARY = "canary-8f3a"


def build_failing_app(error: Exception) -> ASGIApp:
    app = FastAPI()
    error_map.install(app)

    @app.get("/{anything}")
    async def fail(anything: str, number: int = 0) -> None:
        raise error

    return app


def parse_error(response: ApiResponse) -> tuple[int, str, bool]:
    assert set(response.body) - {"reason"} == {"code", "message", "retryable"}
    assert response.headers["cache-control"] == "no-store"
    return response.status, response.body["code"], response.body["retryable"]


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (errors.InvalidName(), (400, "invalid_name", False)),
        (errors.Unauthenticated(), (401, "unauthenticated", False)),
        (errors.Evicted(), (403, "evicted", False)),
        (errors.SecretNotFound(), (404, "secret_not_found", False)),
        (errors.StaleVersion(), (409, "stale_version", False)),
        (errors.TooManyRequests(), (429, "too_many_requests", True)),
        (errors.NoQuorum(), (503, "no_quorum", True)),
        (errors.OpenFailed(), (500, "open_failed", False)),
    ],
)
async def test_error_class_determines_status_code_and_retryable_flag(
    error: errors.ClusterError, expected: tuple[int, str, bool]
) -> None:
    response = await send_request(build_failing_app(error), "GET", "/x")
    assert parse_error(response) == expected
    assert response.body["message"] == error.message


async def test_unexpected_exception_is_logged_without_its_text() -> None:
    app = build_failing_app(ValueError(CANARY))
    with structlog.testing.capture_logs() as events, pytest.raises(ValueError, match=CANARY):
        # Starlette raises the error again for the server, after it has sent the response.
        await send_request(app, "GET", f"/{CANARY}")
    assert CANARY not in repr(events)
    (event,) = events
    assert event["event"] == "request.failed"
    assert event["error"] == "ValueError"
    assert event["file"] == "test_error_map.py"
    assert event["path"] == "/{anything}"


async def test_unknown_path_gets_404_and_unknown_method_405(lab: ApiLab) -> None:
    unknown = await lab.request("GET", f"/v1/{CANARY}")
    assert parse_error(unknown)[:2] == (404, "not_found")
    assert unknown.body["reason"] == "no_such_path"
    refused = await lab.request("PUT", "/v1/secrets")
    assert parse_error(refused)[:2] == (405, "method_not_allowed")
    assert refused.headers["allow"] == "GET, POST"


@pytest.mark.threat("T-17")
@pytest.mark.parametrize(
    ("method", "target", "body"),
    [
        ("POST", f"/v1/secrets?nam={CANARY}", CANARY.encode()),
        ("POST", f"/v1/secrets?name={CANARY}%20/", CANARY.encode()),
        ("PATCH", "/v1/secrets/db/labels", {CANARY: CANARY}),
        ("PATCH", "/v1/secrets/db/labels", {"add": {CANARY: 1}}),
        ("PATCH", "/v1/secrets/db/labels", {"add": [CANARY]}),
        ("POST", "/v1/services", {"name": "red", CANARY: 1}),
        ("POST", "/v1/services", {"name": CANARY.upper(), "uid": CANARY}),
        ("POST", "/v1/services", f'{{"name": "{CANARY}'.encode()),
        ("POST", "/v1/services", CANARY.encode() + b"\xff\xfe"),
        ("POST", "/v1/services", b"[" * 3_000 + CANARY.encode()),
        ("POST", "/v1/tokens", {"role": CANARY}),
        ("POST", "/v1/tokens", {"role": "worker", "ttl_s": CANARY}),
        ("POST", "/v1/operators", {"name": "x", "role": CANARY}),
        ("POST", "/v1/renew", {"csr": CANARY}),
        ("GET", f"/v1/rollouts/x?wait={CANARY}", b""),
    ],
)
async def test_error_response_and_log_do_not_echo_the_request(
    lab: ApiLab, method: str, target: str, body: object
) -> None:
    with structlog.testing.capture_logs() as events:
        response = await lab.request(method, target, body)
    status, _, _ = parse_error(response)
    assert 400 <= status < 500
    assert CANARY not in (response.content + repr(response.headers).encode()).decode().lower()
    assert CANARY not in repr(events).lower()


@pytest.mark.threat("T-17")
@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v1/join", {"token": CANARY, "csr": "", "name": "x"}),
        ("/v1/join", {"token": CANARY, "csr": "!", "nam": CANARY}),
        ("/v1/return", {"csr": CANARY}),
        ("/v1/enrol", {"token": f"SRTKN-1-{CANARY}", "csr": ""}),
        ("/v1/join-manager", {"token": CANARY, "unlock_verifier": CANARY}),
    ],
)
async def test_join_api_error_and_log_do_not_echo_the_request(
    lab: ApiLab, path: str, body: dict[str, str]
) -> None:
    with structlog.testing.capture_logs() as events:
        response = await lab.send_anonymously("POST", path, body)
    assert 400 <= parse_error(response)[0] < 500
    assert CANARY not in response.content.decode().lower()
    assert CANARY not in json.dumps(events).lower()


@pytest.mark.parametrize(("size", "parts"), [(10, 1), (11, 2), (30, 3)])
async def test_large_response_is_sent_whole_in_parts(size: int, parts: int, monkeypatch) -> None:
    monkeypatch.setattr(error_map, "PART_BYTES", 10)
    content, messages = "x" * (size - 2), []

    async def send(message) -> None:
        messages.append(message)

    await error_map.json_response(content)({"type": "http"}, None, send)
    start, *body = messages
    assert (b"content-length", str(size).encode()) in start["headers"]
    assert json.loads(b"".join(part["body"] for part in body)) == content
    assert [bool(part.get("more_body")) for part in body] == [True] * (parts - 1) + [False]
