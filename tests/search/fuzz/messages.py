"""Builds example messages and records, with every field set and `CANARY` in every string."""

import enum
import types
import typing
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from strongroom.cluster.protocol.secret_bytes import SecretBytes, SecretText
from strongroom.cluster.store.records.codec import encode
from tests.search.fuzz.target import CANARY

_PLAIN: dict[object, object] = {
    object: "any",
    str: CANARY.decode(),
    bytes: CANARY,
    SecretBytes: SecretBytes(CANARY),
    SecretText: SecretText(CANARY),
    int: 1,
    float: 1.0,
    bool: True,
    datetime: datetime(2026, 1, 1, tzinfo=UTC),
    timedelta: timedelta(seconds=1),
}


def encode_example(kind: type[msgspec.Struct]) -> bytes:
    """Return a msgpack-encoded instance of `kind` with every field set."""
    return encode(build_example(kind))


def build_example(kind: type[msgspec.Struct]) -> msgspec.Struct:
    """Return an instance of `kind` with every field set."""
    return kind(**{field.name: _build_value(field.type) for field in msgspec.structs.fields(kind)})


def _build_value(annotation: Any) -> object:
    annotation = getattr(annotation, "__supertype__", annotation)  # a NewType
    if annotation in _PLAIN:
        return _PLAIN[annotation]
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return _build_value(arguments[0])
    if origin is typing.Literal:
        return arguments[0]
    if origin in {typing.Union, types.UnionType}:
        return _build_value(next(argument for argument in arguments if argument is not type(None)))
    if origin is tuple:
        return (
            (_build_value(arguments[0]),)
            if Ellipsis in arguments
            else tuple(map(_build_value, arguments))
        )
    if origin is dict:
        return {_build_value(arguments[0]): _build_value(arguments[1])}
    if origin is not None:  # a set or a list
        return origin((_build_value(arguments[0]),))
    if issubclass(annotation, enum.Enum):
        return next(iter(annotation))
    return build_example(annotation)
