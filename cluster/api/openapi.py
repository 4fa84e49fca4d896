"""Generates an OpenAPI 3.1 document from the API's declared operations.

Each of a manager's HTTP servers describes its own routes at `/openapi.json`.
docs/reference/openapi.json describes the routes of all the servers.
"""

import importlib
import pkgutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from strongroom.cluster.api.bodies import body_fields
from strongroom.cluster.protocol import api
from strongroom.cluster.protocol.api.declaration import (
    BYTES_TYPE,
    JSON_TYPE,
    LINES_TYPE,
    Body,
    Error,
    ErrorLine,
    Operation,
    Unset,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes

Schema = dict[str, Any]

_SCALARS: Final[Mapping[object, Schema]] = {
    str: {"type": "string"},
    int: {"type": "integer"},
    float: {"type": "number"},
    bool: {"type": "boolean"},
    bytes: {"type": "string", "contentEncoding": "base64"},
    NoneType: {"type": "null"},
    object: {},
}
_FILE: Final = {"type": "string", "format": "binary"}
_LIMITS: Final = {"ge": "minimum", "gt": "exclusiveMinimum", "le": "maximum", "pattern": "pattern"}
_SERVERS: Final = {
    "join": {"url": "https://localhost:7444", "description": "No client certificate."},
    "metrics": {"url": "http://localhost", "description": "The address in `metrics_listen`."},
    "admin": {"url": "http://localhost", "description": "The admin socket, for root only."},
}
_DESCRIPTION: Final = (
    "Unless an operation names another server, it is served on port 7443 and requires a client "
    "certificate. Responses may gain fields. docs/reference/api.md describes the headers, who may "
    "call each operation, and the error codes."
)


@cache
def declared_operations() -> tuple[Operation[..., object], ...]:
    """Return the operations of all modules of `protocol/api`, in the order of their declaration."""
    names = (found.name for found in pkgutil.iter_modules(api.__path__, f"{api.__name__}."))
    values = (value for name in names for value in vars(importlib.import_module(name)).values())
    return tuple(dict.fromkeys(value for value in values if isinstance(value, Operation)))


@cache
def openapi_document() -> Schema:
    """Return the OpenAPI document for all operations of all of a manager's HTTP servers."""
    return describe("Strongroom API", declared_operations())


def describe(title: str, operations: Iterable[Operation[..., object]]) -> Schema:
    """Return an OpenAPI document with the given `title` that describes `operations`."""
    schemas = _Schemas()
    paths: dict[str, Schema] = {}
    for operation in operations:
        described = _describe_operation(operation, schemas)
        paths.setdefault(operation.path, {})[operation.method.lower()] = described
    return {
        "openapi": "3.1.0",
        "info": {"title": title, "version": "1", "description": _DESCRIPTION},
        "servers": [{"url": "https://localhost:7443"}],
        "paths": dict(sorted(paths.items())),
        "components": {"schemas": dict(sorted(schemas.components.items()))},
    }


def description_of(declared: object) -> str:
    """Return the docstring of a function or class as one line, for an OpenAPI description."""
    return " ".join((declared.__doc__ or "").split())


def _describe_operation(operation: Operation[..., object], schemas: _Schemas) -> Schema:
    success = {"description": "Success.", **_response_content(operation, schemas)}
    error = {"description": "An error.", "content": {JSON_TYPE: {"schema": schemas.of(Error)}}}
    described: Schema = {
        "operationId": operation.name,
        "tags": [operation.function.__module__.rpartition(".")[2]],
        "description": description_of(operation.function),
    }
    if operation.listener in _SERVERS:
        described["servers"] = [_SERVERS[operation.listener]]
    if operation.types:
        described["parameters"] = list(_describe_parameters(operation, schemas))
    if operation.body in {bytes, SecretBytes}:
        described["requestBody"] = {"required": True, "content": {BYTES_TYPE: {"schema": _FILE}}}
    elif operation.body is not None:
        content = {JSON_TYPE: {"schema": schemas.of(operation.body)}}
        described["requestBody"] = {"required": True, "content": content}
    responses = {str(operation.status): success}
    for status, meaning in operation.other_statuses.items():
        responses[str(status)] = {**success, "description": meaning}
    return {**described, "responses": {**responses, "default": error}}


def _describe_parameters(operation: Operation[..., object], schemas: _Schemas) -> Iterator[Schema]:
    for name, hint in operation.types.items():
        yield {
            "name": name,
            "in": "path" if name in operation.path_parameters else "query",
            "required": name not in operation.defaults,
            # None stands for a parameter that is left out; a query has no null.
            "schema": _with_default(schemas.of(hint, null=False), operation.defaults.get(name)),
        }


def _response_content(operation: Operation[..., object], schemas: _Schemas) -> Schema:
    declared = operation.response
    if declared is None:
        return {}
    if declared is bytes:
        return {"content": {operation.media_type or BYTES_TYPE: {"schema": _FILE}}}
    if get_origin(declared) is Iterator:
        line = schemas.of(get_args(declared)[0] | ErrorLine)
        schema = {"description": "One such object on each line.", **line}
        return {"content": {operation.media_type or LINES_TYPE: {"schema": schema}}}
    return {"content": {JSON_TYPE: {"schema": schemas.of(declared)}}}


def _with_default(schema: Schema, default: object) -> Schema:
    is_stated = isinstance(default, str | int | float) and default != ""
    return {**schema, "default": default} if is_stated else schema


class _Schemas:
    """Translates type annotations to JSON Schema, and collects classes as OpenAPI components."""

    def __init__(self) -> None:
        self.components: dict[str, Schema] = {}
        self._names: dict[type, str] = {}

    def of(self, hint: Any, *, null: bool = True) -> Schema:  # noqa: ANN401  # any annotation
        """Return the JSON Schema for the type annotation in `hint`.

        If `null` is false, the schema does not allow null: an optional string becomes a plain
        string.
        """
        origin, arguments = get_origin(hint), get_args(hint)
        if origin is None:
            return self._of_class(getattr(hint, "__supertype__", hint))
        if origin is Annotated:
            return _with_limits(self.of(arguments[0], null=null), arguments[1].limits)
        if origin in {Union, UnionType}:
            left_out = {Unset} if null else {Unset, NoneType}
            options = [self.of(argument) for argument in arguments if argument not in left_out]
            return {"anyOf": options} if len(options) > 1 else options[0]
        if origin is Literal:
            return {**_SCALARS[type(arguments[0])], "enum": list(arguments)}
        if origin in {dict, Mapping}:
            return {"type": "object", "additionalProperties": self.of(arguments[1])}
        if origin in {list, Sequence} or arguments[-1] is ...:
            return {"type": "array", "items": self.of(arguments[0])}
        size = len(arguments)
        items = list(map(self.of, arguments))
        return {"type": "array", "prefixItems": items, "minItems": size, "maxItems": size}

    def _of_class(self, declared: type) -> Schema:
        if declared in _SCALARS:
            return _SCALARS[declared]
        if issubclass(declared, Enum):
            return {"type": "string", "enum": [member.value for member in declared]}
        if declared not in self._names:
            name = declared.__name__
            if name in self._names.values():
                raise TypeError(f"two declared classes are named {name}; rename one")
            self._names[declared] = name
            self.components[name] = self._of_object(declared)
        return {"$ref": f"#/components/schemas/{self._names[declared]}"}

    def _of_object(self, declared: Any) -> Schema:  # noqa: ANN401  # a Body or a TypedDict
        schema: Schema = {"type": "object", "description": description_of(declared)}
        if is_typeddict(declared):
            hints = get_type_hints(declared)
            schema["properties"] = {name: self.of(hint) for name, hint in hints.items()}
            return {**schema, "required": [n for n in hints if n in declared.__required_keys__]}
        if not issubclass(declared, Body):
            raise TypeError(f"{declared.__name__} is neither a Body nor a TypedDict")
        hints = body_fields(declared)
        schema["properties"] = {
            name.rstrip("_"): _with_default(self.of(hint), getattr(declared, name, None))
            for name, hint in hints.items()
        }
        schema["required"] = [name.rstrip("_") for name in hints if not hasattr(declared, name)]
        return {**schema, "additionalProperties": False}


def _with_limits(schema: Schema, limits: Mapping[str, object]) -> Schema:
    keywords = {**_LIMITS, "max_length": "maxItems" if "items" in schema else "maxLength"}
    return {**schema, **{keywords[name]: limit for name, limit in limits.items()}}
