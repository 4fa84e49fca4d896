"""Tests that the API stays compatible with the last release, and the tool that checks this."""

import json
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.api.openapi import openapi_document
from tools.api_compatibility import breaking_changes

RELEASED = Path(__file__).parents[2] / "harness/release/openapi.json"
UPGRADE_STEPS = [
    "POST /admin/recover-quorum: the default of body.await_admission changed",
    "POST /configs/create: body no longer takes unknown fields",
    "POST /configs/{name}/update: body no longer takes unknown fields",
    "POST /nodes/{name}/update: body no longer takes unknown fields",
    "POST /secrets/create: body no longer takes unknown fields",
    "POST /secrets/{name}/update: body no longer takes unknown fields",
    "POST /v1/hooks/{name}/test: response.lockouts was removed",
    "POST /v1/hooks/{name}/test: response.more_lockouts was removed",
    "POST /v1/imports/comparisons: its operationId changed",
    "POST /v1/imports/versions: response.secrets[].hook_not_called was removed",
    "POST /v1/imports/versions: the type of response.secrets[].rollout changed",
    "POST /v1/nodes/{name}/evict: the default of body.rotate changed",
    "POST /v1/secrets/{name}/rollback: response.hook_not_called was removed",
    "POST /v1/secrets/{name}/rotation: response.lockouts was removed",
    "POST /v1/secrets/{name}/rotation: response.more_lockouts was removed",
    "PUT /v1/secrets/{name}/schedule: response.lockouts was removed",
    "PUT /v1/secrets/{name}/schedule: response.more_lockouts was removed",
    "DELETE /v1/secrets/{name}/schedule: response.lockouts was removed",
    "DELETE /v1/secrets/{name}/schedule: response.more_lockouts was removed",
    "POST /v1/secrets/{name}/versions: response.hook_not_called was removed",
    "POST /v1/secrets/{name}/versions: the type of response.rollout changed",
    "PUT /v1/services/{name}: the default of parameter.skip_same changed",
]
"""The intended changes since the last release. The changelog has an upgrade step for each."""
GONE = object()
STRING = {"type": "string"}
CREATE = ("paths", "/v1/tokens", "post")
AUDIT = ("paths", "/v1/audit", "get", "parameters")
BODY = ("components", "schemas", "TokenDraft")
RESPONSE = ("components", "schemas", "Token")


def change_document(place: tuple[str | int, ...], change: Any) -> dict[str, Any]:
    """Return the OpenAPI document with the value at `place` changed.

    `change` is the new value, a function of the old value, or GONE to delete the value.
    """
    document = parent = json.loads(json.dumps(openapi_document()))
    for key in place[:-1]:
        parent = parent[key]
    if change is GONE:
        del parent[place[-1]]
    else:
        parent[place[-1]] = change(parent[place[-1]]) if callable(change) else change
    return document


def test_api_has_no_unintended_breaking_change_since_the_last_release() -> None:
    assert breaking_changes(json.loads(RELEASED.read_text()), openapi_document()) == UPGRADE_STEPS


@pytest.mark.parametrize(
    ("place", "change", "expected"),
    [
        (CREATE, GONE, "POST /v1/tokens: it was removed"),
        ((*CREATE, "operationId"), "other", "operationId changed"),
        ((*CREATE, "servers"), [{"url": "other"}], "servers changed"),
        ((*CREATE, "responses"), lambda old: {"200": old["201"]}, "status 200 is new"),
        ((*CREATE, "requestBody"), GONE, "media type of the body changed"),
        ((*CREATE, "responses", "201", "content"), GONE, "media type of the response changed"),
        ((*AUDIT, 0), GONE, "parameter.order was removed"),
        ((*AUDIT, 0, "required"), True, "parameter.order became required"),
        ((*AUDIT, 0, "schema", "default"), "newest", "default of parameter.order changed"),
        ((*AUDIT, 2, "schema", "maximum"), 10, "maximum of parameter.limit changed"),
        ((*AUDIT, 3, "schema", "pattern"), "^a$", "pattern of parameter.since changed"),
        ((*BODY, "properties", "uses"), GONE, "body.uses was removed"),
        ((*BODY, "required"), ["role", "uses"], "body.uses became required"),
        ((*BODY, "properties", "ttl_s", "type"), "integer", "type of body.ttl_s changed"),
        ((*BODY, "properties", "role", "enum"), ["worker"], "values of body.role changed"),
        ((*BODY, "properties", "name", "maxLength"), 3, "maxLength of body.name changed"),
        ((*RESPONSE, "properties", "name"), GONE, "response.tokens[].name was removed"),
        ((*RESPONSE, "properties", "revision"), GONE, "response.tokens[].revision was removed"),
        ((*RESPONSE, "required"), [], "response.tokens[].id became optional"),
        ((*RESPONSE, "properties", "uses_left", "type"), "number", "uses_left changed"),
        ((*RESPONSE, "properties", "networks", "items"), {"type": "integer"}, "networks[] changed"),
        ((*RESPONSE, "properties", "id"), {"anyOf": [STRING, {"type": "null"}]}, "id changed"),
        (
            ("components", "schemas", "Finding", "properties", "level", "enum"),
            lambda old: [*old, "new"],
            "values of response.findings[].level changed",
        ),
        (("components", "schemas", "Error", "properties", "code"), GONE, "code was removed"),
        (("components", "schemas", "Step", "properties", "done"), GONE, "done was removed"),
    ],
)
def test_breaking_api_change_is_reported(place: tuple[str | int, ...], change: Any, expected: str):
    found = breaking_changes(openapi_document(), change_document(place, change))
    assert any(expected in line for line in found), found


@pytest.mark.parametrize(
    ("place", "change"),
    [
        (("paths", "/v1/new"), {"get": {}}),
        ((*CREATE, "description"), "Other words."),
        (AUDIT, lambda old: [*old, {"name": "new", "required": False, "schema": STRING}]),
        ((*AUDIT, 2, "schema", "maximum"), 5_000),
        ((*BODY, "properties", "new"), STRING),
        ((*BODY, "properties", "role", "enum"), lambda old: [*old, "new"]),
        ((*BODY, "required"), []),
        ((*RESPONSE, "properties", "new"), STRING),
        ((*RESPONSE, "required"), lambda old: [*old, "revision"]),
    ],
)
def test_additive_api_change_is_not_reported_as_breaking(place: tuple[str | int, ...], change: Any):
    assert breaking_changes(openapi_document(), change_document(place, change)) == []
