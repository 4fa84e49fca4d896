"""Checks the fields of a response against its declaration, when a client reads them.

A client may talk to an older or a newer manager. Checking a whole response on arrival would refuse
one that lacks a field which this command never reads. So a response stays the JSON object that the
manager sent, unknown fields included, and each field is checked when it is read.
"""

from collections.abc import Mapping
from functools import cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    NotRequired,
    TypeVar,
    Union,
    get_args,
    get_origin,
    is_typeddict,
)

from strongroom.cluster.protocol.errors import MalformedMessage

T = TypeVar("T")


class _CheckedObject(dict[str, object]):
    """A JSON object that raises MalformedMessage when a missing or mistyped field is read."""

    __slots__ = ("fields",)
    fields: Mapping[str, tuple[Any, ...]]

    def __getitem__(self, key: str) -> object:
        if key not in self:
            raise _invalid_field(key)
        value = super().__getitem__(key)
        declared = self.fields.get(key)
        if declared is not None and type(value) not in declared:
            value = self[key] = _check_value(value, declared, key)
        return value

    def get(self, key: str, default: Any = None) -> Any:  # noqa: ANN401  # as dict.get
        """Return a checked field, or `default` if it is absent; null is always accepted."""
        value = super().get(key, default)
        return self[key] if value is not None and key in self else value


def checked_response(content: Mapping[str, object], declared: object) -> object:
    """Return `content` as a dict that checks each field against `declared` when it is read."""
    return _check_value(content, _alternatives(declared), "")


def present(value: T | None, key: str) -> T:
    """Return the field `key`, which cannot be null for this request, or raise MalformedMessage."""
    if value is None:
        raise _invalid_field(key)
    return value


def is_undeclared(response: object, key: str) -> bool:
    """Return whether `response` is a checked object whose declaration has no such field."""
    return isinstance(response, _CheckedObject) and key not in response.fields


def _check_value(value: object, declared: tuple[Any, ...], key: str) -> object:
    """Return `value`, of the field `key`, if it has one of the `declared` types."""
    if type(value) in declared or object in declared or isinstance(value, _CheckedObject):
        return value
    if type(value) is int and float in declared:
        return value
    if isinstance(value, dict) and (fields := _fields_of(declared)) is not None:
        checked = _CheckedObject(value)
        checked.fields = fields
        return checked
    if isinstance(value, dict) and (items := _item_types(declared, dict)):
        return {name: _check_value(item, items, key) for name, item in value.items()}
    if isinstance(value, list) and (items := _item_types(declared, list)):
        return [_check_value(item, items, key) for item in value]
    raise _invalid_field(key)


@cache
def _alternatives(hint: Any) -> tuple[Any, ...]:  # noqa: ANN401  # any annotation
    """Return the types that an annotation allows."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in {NotRequired, Annotated}:
        return _alternatives(arguments[0])
    if origin in {Union, UnionType}:
        return tuple(kind for argument in arguments for kind in _alternatives(argument))
    if origin is Literal:  # a newer manager may send further values
        return tuple(map(type, arguments))
    if isinstance(hint, type) and issubclass(hint, str):  # the same for a StrEnum
        return (str,)
    return _alternatives(hint.__supertype__) if hasattr(hint, "__supertype__") else (hint,)


@cache
def _fields_of(declared: tuple[Any, ...]) -> Mapping[str, tuple[Any, ...]] | None:
    """Return the types of the fields of all objects in `declared`; None if it has no object."""
    objects = [kind for kind in declared if is_typeddict(kind)]
    fields: dict[str, tuple[Any, ...]] = {}
    for kind in objects:
        for name, hint in kind.__annotations__.items():
            fields[name] = fields.get(name, ()) + _alternatives(hint)
    return fields if objects else None


@cache
def _item_types(declared: tuple[Any, ...], container: type) -> tuple[Any, ...]:
    """Return the types of the items of the lists, or of the values of the dicts, in `declared`."""
    containers = (kind for kind in declared if get_origin(kind) is container)
    return tuple(item for kind in containers for item in _alternatives(get_args(kind)[-1]))


def _invalid_field(key: str) -> MalformedMessage:
    return MalformedMessage(
        f"the manager's answer has no valid field {key}; check that the versions match"
    )
