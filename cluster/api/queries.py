"""Reads a request's query into the arguments of its handler.

FastAPI could do this, but it inspects the type of every declared parameter at each request. Most
requests have one or two of a dozen parameters, and only those are validated here.
"""

import functools
from collections.abc import Iterable
from typing import Annotated, Any, get_args, get_origin

from pydantic import Field, TypeAdapter, ValidationError
from starlette.datastructures import QueryParams

from strongroom.cluster.protocol.api.declaration import Operation
from strongroom.cluster.protocol.errors import InvalidRequest


def read_query(operation: Operation[..., object], query: QueryParams) -> dict[str, object]:
    """Return the declared parameters that `query` has, converted to their types.

    Raises InvalidRequest if one is not valid, or a required one is missing. The message does not
    quote a value, which could be a misplaced secret.
    """
    arguments: dict[str, object] = {}
    invalid: list[str] = []
    for name in operation.query_parameters:
        if name in query:
            given = query.getlist(name) if _is_list(operation, name) else query[name]
            try:
                arguments[name] = _build_validator(operation, name).validate_python(given)
            except ValidationError:
                invalid.append(name)
        elif name not in operation.defaults:
            invalid.append(name)
    if invalid:
        where = " and ".join(f"query parameter `{name}`" for name in sorted(invalid))
        raise InvalidRequest(f"the request is not valid in its {where}")
    return arguments


def refuse_unknown_parameters(operation: Operation[..., object], names: Iterable[str]) -> None:
    """Raise InvalidRequest unless `operation` declares each of the query parameters in `names`.

    If a misspelt `confine` were ignored, the secret would reach nodes that must not have it. The
    message does not quote the unknown name, which could be a misplaced secret.
    """
    if any(name not in operation.query_parameters for name in names):
        known = ", ".join(f"`{name}`" for name in operation.query_parameters) or "none"
        raise InvalidRequest(
            f"the request has an unknown query parameter, so nothing was changed; it takes {known}"
        )


def refuse_repetitions(operation: Operation[..., object], query: QueryParams) -> None:
    """Raise InvalidRequest if a parameter that is no list has several values."""
    for name in operation.query_parameters:
        if name in query and not _is_list(operation, name) and len(set(query.getlist(name))) > 1:
            raise InvalidRequest(f"the parameter {name} has several values; give it only once")


def refuse_empty_filters(operation: Operation[..., object], query: QueryParams) -> None:
    """Raise InvalidRequest for an empty query parameter that would count as omitted.

    A script's unset variable would otherwise widen the request. An empty cursor asks for the first
    page, and Docker's paths, which lack `/v1/`, follow Docker.
    """
    if not operation.path.startswith("/v1/"):
        return
    for name, value in query.multi_items():
        if value or name not in operation.defaults or name.endswith("after"):
            continue
        if operation.method == "GET" or operation.defaults[name] == "":
            raise InvalidRequest(f"the parameter {name} is empty; give it a value, or leave it out")


def _is_list(operation: Operation[..., object], name: str) -> bool:
    return operation.defaults.get(name) == ()


@functools.cache
def _build_validator(operation: Operation[..., object], name: str) -> TypeAdapter[object]:
    hint: Any = operation.types[name]
    if get_origin(hint) is Annotated:
        kind, bounds = get_args(hint)
        hint = Annotated[kind, Field(**bounds.limits)]
    return TypeAdapter(hint)
