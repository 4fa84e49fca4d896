"""Tests the routes that create, roll back and prune a secret's versions."""

from typing import Any

import pytest

from tests.unit.api.lab import ApiLab

VALUE = b"\x00value-canary\xff"
AFTER = "2026-01-01T00:10:00.000Z"


async def create_secret(lab: ApiLab, terms: str = "") -> None:
    response = await lab.request("POST", f"/v1/secrets?name=db{terms}", VALUE)
    assert response.status == 201, response.body


async def list_versions(lab: ApiLab) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = (await lab.request("GET", "/v1/secrets/db/versions")).body[
        "versions"
    ]
    return found


async def test_api_stores_the_expiry_overlap_and_retention_settings_of_a_secret(lab: ApiLab):
    await create_secret(lab, "&keep=3&expires_at=2026-02-01")
    response = await lab.request(
        "POST", "/v1/secrets/db/versions?overlap_s=600&expires_in_s=3600", VALUE + b"2"
    )
    assert response.status == 200
    first, second = await list_versions(lab)
    assert first["state"] == "active"
    assert first["retire_at"] == AFTER
    assert first["expires_at"] == "2026-02-01T00:00:00.000Z"
    assert second["expires_at"] == "2026-01-01T01:00:00.000Z"
    assert (await lab.request("GET", "/v1/secrets/db")).body["keep"] == 3


async def test_rollback_and_prune_responses_contain_no_secret_value(lab: ApiLab) -> None:
    await create_secret(lab)
    responses = [
        await lab.request("POST", "/v1/secrets/db/versions", VALUE + b"2"),
        await lab.request("POST", "/v1/secrets/db/rollback", {}),
        await lab.request("POST", "/v1/secrets/db/rollback", {"version": 2}),
        await lab.request("PATCH", "/v1/secrets/db", {"keep": 0}),
        await lab.request("POST", "/v1/secrets/db/prune", {"keep": 0}),
        await lab.request("GET", "/v1/secrets/db/versions"),
    ]
    assert [response.status for response in responses] == [200] * 6
    assert responses[1].body["version"] == 1
    assert responses[2].body["version"] == 2
    assert responses[4].body["destroyed"] == [1]
    assert not any(b"value-canary" in response.content for response in responses)


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("POST", "/v1/secrets/db/rollback", {"version": 9}, 404),
        ("POST", "/v1/secrets/db/rollback", {"version": 1}, 409),
        ("POST", "/v1/secrets/db/rollback", {"version": "value-canary"}, 400),
        ("POST", "/v1/secrets/db/rollback", {"value-canary": 1}, 400),
        ("POST", "/v1/secrets/none/rollback", {}, 404),
        ("PATCH", "/v1/secrets/db", {}, 400),
        ("PATCH", "/v1/secrets/db", {"keep": 51}, 400),
        ("PATCH", "/v1/secrets/db", {"overlap_s": -1}, 400),
        ("POST", "/v1/secrets/db/prune", {"keep": -1}, 400),
        ("POST", "/v1/secrets/db/versions?overlap_s=nan", VALUE, 400),
        ("POST", "/v1/secrets/db/versions?overlap_s=inf", VALUE, 400),
        ("POST", "/v1/secrets/db/versions?expires_at=value-canary", VALUE, 400),
        ("POST", "/v1/secrets/db/versions?overlap_s=60&expires_in_s=30", VALUE, 400),
        ("POST", "/v1/secrets?name=other&keep=51", VALUE, 400),
    ],
)
async def test_invalid_request_does_not_change_the_versions_of_a_secret(
    lab: ApiLab, method: str, path: str, body: object, status: int
) -> None:
    await create_secret(lab)
    response = await lab.request(method, path, body)
    assert response.status == status
    assert b"value-canary" not in response.content
    assert [version["state"] for version in await list_versions(lab)] == ["primary"]
