"""Validates each field of an API response lazily, when the client reads the field.

A manager of another release may omit some fields and add others. With lazy validation, a missing
field matters only if the client needs it. Unknown fields are preserved.
"""

from collections.abc import Mapping
from functools import cache, cached_property
from types import UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    NotRequired,
    Union,
    get_args,
    get_origin,
    is_typeddict,
)

from strongroom.cluster.protocol.errors import MalformedMessage


class _CheckedObject(dict[str, object]):
    """A JSON object that raises MalformedMessage when a missing or mistyped field is read."""

    __slots__ = ("fields",)
    fields: Mapping[str, _Declared]

    def __getitem__(self, key: str) -> object:
        if key not in self:
            raise _invalid_field(key)
        value, declared = dict.get(self, key), self.fields.get(key)
        if declared is not None and type(value) not in declared.plain:
            value = self[key] = declared.check(value, key)
        return value

    def get(self, key: str, default: Any = None) -> Any:  # noqa: ANN401  # as dict.get
        """Return the type-checked field `key`, or `default` if the field is absent.

        A null value is returned as None, even if the field's declared type does not allow null.
        """
        value = dict.get(self, key)
        if value is None:
            return None if key in self else default
        declared = self.fields.get(key)
        if declared is not None and type(value) not in declared.plain:
            value = self[key] = declared.check(value, key)
        return value


def checked_response(content: Mapping[str, object], declared: object) -> object:
    """Return `content` as a dict that checks the type of each field when it is read.

    `declared` is the TypedDict that gives the expected types.
    """
    return _declare(declared).check(content, "")


def present[T](value: T | None, key: str) -> T:
    """Return `value`, a response field that must be present (not None).

    Raises MalformedMessage if `value` is None. `key` is the field's name, for the error message.
    """
    if value is None:
        raise _invalid_field(key)
    return value


def is_undeclared(response: object, key: str) -> bool:
    """Return True if `key` is not a field of the TypedDict that describes `response`.

    Only results of `checked_response` carry that type. Any other object gives False.
    """
    return isinstance(response, _CheckedObject) and key not in response.fields


class _Declared:
    """Checks a value in an API response against the value's type annotation.

    An instance analyzes the annotation once and is then reused, because a long list has thousands
    of values of the same type.
    """

    def __init__(self, hints: tuple[object, ...]) -> None:
        self._types = [kind for hint in hints for kind in _alternatives(hint)]
        self.plain = frozenset((*self._types, _CheckedObject))
        """The types, such as `str`, for which checking `type(value)` is enough."""

    def check(self, value: object, key: str) -> object:
        """Return `value` if it has an allowed type, and otherwise raise MalformedMessage.

        `key` is the name of the response field, for the error message.
        """
        if type(value) in self.plain or object in self.plain:
            return value
        if isinstance(value, list) and (items := self._list_items):
            return [items.check(item, key) for item in value] if value else []
        if isinstance(value, dict) and self._fields is not None:
            checked = _CheckedObject(value)
            checked.fields = self._fields
            return checked
        if isinstance(value, dict) and (items := self._dict_items):
            return {name: items.check(item, key) for name, item in value.items()} if value else {}
        if type(value) is int and float in self.plain:
            return value
        raise _invalid_field(key)

    @cached_property
    def _fields(self) -> Mapping[str, _Declared] | None:
        """The type checkers for the fields of a TypedDict annotation, keyed by field name.

        The fields of a union's TypedDicts are merged. The result is None for other annotations.
        """
        objects = [kind for kind in self._types if is_typeddict(kind)]
        fields: dict[str, list[object]] = {}
        for kind in objects:
            for name, hint in kind.__annotations__.items():
                fields.setdefault(name, []).append(hint)
        return {name: _declare(*hints) for name, hints in fields.items()} if objects else None

    @cached_property
    def _list_items(self) -> _Declared | None:
        return self._declare_items(list)

    @cached_property
    def _dict_items(self) -> _Declared | None:
        return self._declare_items(dict)

    def _declare_items(self, container: type) -> _Declared | None:
        hints = [get_args(kind)[-1] for kind in self._types if get_origin(kind) is container]
        return _declare(*hints) if hints else None


@cache
def _declare(*hints: object) -> _Declared:
    return _Declared(hints)


def _alternatives(hint: Any) -> tuple[Any, ...]:  # noqa: ANN401  # any annotation
    """Return the types that the annotation `hint` allows: `(int, str)` for `int | str`."""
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


def _invalid_field(key: str) -> MalformedMessage:
    return MalformedMessage(
        f"the manager's answer has no valid field {key}; check that the versions match"
    )
