"""Validates the responses that tests get against the OpenAPI description.

It is stricter than a client may be: a field that is not declared is an error too.
"""

import json
import os
import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from strongroom.cluster.api.openapi import openapi_document

SEEN: set[str] = set()
"""The operations of which this process has validated a successful response."""

_TYPES = {
    "string": (str,), "integer": (int,), "number": (int, float), "boolean": (bool,),
    "null": (type(None),), "array": (list,), "object": (dict,),
}  # fmt: skip
_DOCKER_VERSION = re.compile(r"^/v1\.\d+(?=/)")
_WITH_RELEASES = ("tests/processes/release/", "tests/systems/new_etcd/")
_MAX_RESPONSE_BYTES = 1_000_000
"""Responses above this size, which tests of limits produce, are not validated."""


def validate_response(method: str, target: str, status: int, content: bytes) -> None:
    """Raise AssertionError if a response contradicts the declaration of its operation."""
    operation = _find_operation(method.lower(), _DOCKER_VERSION.sub("", target.partition("?")[0]))
    if operation is None or len(content) > _MAX_RESPONSE_BYTES or 300 <= status < 400:
        return
    name, responses = operation["operationId"], operation["responses"]
    assert status >= 400 or str(status) in responses, f"{name}: undeclared status {status}"
    declared = responses.get(str(status), responses["default"]).get("content", {})
    assert declared or not content, f"{name}: no body is declared"
    for schema in (media["schema"] for media in declared.values()):
        if schema.get("format") == "binary" or (status >= 400 and not content):
            continue
        lines = (
            content.splitlines() if "on each line" in schema.get("description", "") else [content]
        )
        errors = [
            error for line in lines for error in find_schema_errors(json.loads(line), schema, "")
        ]
        assert not errors, f"{name}: the response differs from its declaration: {errors[:5]}"
    if status < 300:
        SEEN.add(name)


def find_canned_errors(method: str, target: str, content: object) -> list[str]:
    """Return the fields of a stubbed response that the API schema lacks or types differently.

    Missing fields are allowed, because a test stubs only the fields that it needs.
    """
    operation = _find_operation(method.lower(), target.partition("?")[0])
    if operation is None:
        return []
    declared = next(iter(operation["responses"].values())).get("content", {})
    return [
        f"{operation['operationId']}: {error}"
        for media in declared.values()
        for error in find_schema_errors(content, media["schema"], "", partial=True)
    ]


def validate_in_tests(method: str, target: str, status: int, content: bytes) -> None:
    """Validate a response against the OpenAPI schema, but only when running under pytest.

    Tests of earlier releases are exempt, because their managers lack newer fields.
    """
    test = os.environ.get("PYTEST_CURRENT_TEST", "")
    if test and not test.startswith(_WITH_RELEASES):
        validate_response(method, target, status, content)


def find_schema_errors(
    value: Any, schema: dict[str, Any], at: str, partial: bool = False
) -> Iterator[str]:
    """Yield each difference between a JSON value and a schema; `at` is the value's JSON path."""
    if "$ref" in schema:
        schema = openapi_document()["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    if "anyOf" in schema:
        errors = [
            list(find_schema_errors(value, option, at, partial)) for option in schema["anyOf"]
        ]
        if all(errors):
            yield " / ".join(found[0] for found in errors)
    elif "type" in schema and type(value) not in _TYPES[schema["type"]]:
        yield f"{at} is {type(value).__name__}, not {schema['type']}"
    elif "enum" in schema and value not in schema["enum"]:
        yield f"{at} is {value!r}, which is not declared"
    elif "items" in schema:
        for item in value:
            yield from find_schema_errors(item, schema["items"], f"{at}[]", partial)
    elif schema.get("type") == "object":
        yield from _find_field_errors(value, schema, at, partial)


def _find_field_errors(
    value: dict[str, Any], schema: dict[str, Any], at: str, partial: bool
) -> Iterator[str]:
    required = () if partial else schema.get("required", ())
    yield from (f"{at}.{key} is missing" for key in required if key not in value)
    for key, item in value.items():
        field = schema.get("properties", {}).get(key, schema.get("additionalProperties"))
        if isinstance(field, dict):
            yield from find_schema_errors(item, field, f"{at}.{key}", partial)
        else:
            yield f"{at}.{key} is not declared"


def _find_operation(method: str, path: str) -> dict[str, Any] | None:
    return next(
        (found for pattern, found in _list_operations(method) if pattern.fullmatch(path)), None
    )


@cache
def _list_operations(method: str) -> list[tuple[re.Pattern[str], dict[str, Any]]]:
    """Return (path pattern, operation) pairs for an HTTP method, with literal paths first."""
    paths = sorted(openapi_document()["paths"].items())
    return [
        (re.compile(re.sub(r"{\w+}", "[^/]+", path)), methods[method])
        for path, methods in paths
        if method in methods
    ]
