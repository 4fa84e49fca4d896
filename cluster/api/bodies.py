"""Decodes JSON request bodies into instances of their declared `Body` classes.

msgspec validates the JSON. Its error messages may quote the body, which could contain a secret. So
this module replaces them with messages that name only the field and the expected type.
"""

import operator
import re
from collections.abc import Mapping, Sequence
from functools import cache, reduce
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from strongroom.cluster.protocol.api.declaration import Body, Unset
from strongroom.cluster.protocol.errors import InvalidRequest

_CONCRETE: Final[dict[object, Any]] = {Sequence: list, Mapping: dict}
_WHERE: Final = re.compile(r" - at `\$([A-Za-z0-9_.\[\]]{0,80})`$")
"""Matches the path of the invalid field at the end of a msgspec error message.

The rest of the message is unsafe to show, because it may quote the request body.
"""
_EXPECTED: Final = re.compile(r"Expected (`[a-z| ]+`(?: (?:of length )?[<>=]+ [0-9.]+)?)")
"""Matches the expected type and bound in a msgspec error, such as "Expected `int` >= 1"."""
_MISSING: Final = re.compile(r"Object missing required field (`\w+`)")
_UNKNOWN: Final = "Object contains unknown field "
"""The start of msgspec's error for an unknown field. The rest may quote a misplaced secret."""


def decode_body[T](content: bytes, declared: type[T], reference: str = "") -> T:
    """Decode a JSON request body into an instance of the class given as `declared`.

    Raises InvalidRequest if `content` is not valid for that class. The error message points the
    user to the API reference. Pass `reference` to name another document instead.
    """
    try:
        body: T = _to_bodies(msgspec.json.decode(content, type=validated_type(declared)))
    except msgspec.ValidationError as error:
        reference = reference or f"{declared.__name__} under `Bodies` in docs/reference/api.md"
        raise InvalidRequest(f"the body {_describe_error(str(error))}; see {reference}") from None
    except msgspec.DecodeError, RecursionError, UnicodeDecodeError:
        raise InvalidRequest("the body is not JSON") from None
    return body


def convert_body[T](content: object, declared: type[T], reference: str = "") -> T:
    """Validate and convert a body like `decode_body`, but from JSON that is already parsed."""
    return decode_body(msgspec.json.encode(content), declared, reference)


def body_fields(body: type) -> dict[str, Any]:
    """Map each field name of a `Body` subclass to its type, including inherited fields."""
    return get_type_hints(body, include_extras=True)


def validated_type(hint: Any) -> Any:  # noqa: ANN401  # any annotation
    """Convert the type annotation `hint` into a type that msgspec can validate.

    `Body` classes become structs, and constraints in `Annotated` become `msgspec.Meta`.
    """
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is None:
        return _struct_of(hint) if Body in getattr(hint, "__mro__", ()) else hint
    if origin is Annotated:
        return Annotated[validated_type(arguments[0]), msgspec.Meta(**arguments[1].limits)]
    if origin in {Union, UnionType}:
        return reduce(
            operator.or_,
            (validated_type(argument) for argument in arguments if argument is not Unset),
        )
    return _CONCRETE.get(origin, origin)[tuple(map(validated_type, arguments))]


@cache
def _struct_of(body: Any) -> type[msgspec.Struct]:  # noqa: ANN401  # a subclass of Body
    """Return a msgspec struct type with the same fields as the `Body` subclass `body`.

    Optional fields default to UNSET.
    """
    fields = [
        (name, validated_type(hint), msgspec.UNSET if hasattr(body, name) else msgspec.NODEFAULT)
        for name, hint in body_fields(body).items()
    ]
    return msgspec.defstruct(
        body.__name__,
        fields,
        namespace={"body_class": body},
        rename=lambda name: name.rstrip("_"),
        kw_only=True,
        forbid_unknown_fields=True,
    )


def _to_bodies(value: Any) -> Any:  # noqa: ANN401  # any decoded value
    """Recursively convert the msgspec structs in a decoded `value` to `Body` instances."""
    if hasattr(value, "body_class"):
        fields = msgspec.structs.asdict(value).items()
        sent = {name: _to_bodies(item) for name, item in fields if item is not msgspec.UNSET}
        return value.body_class(**sent)
    if isinstance(value, list | tuple):
        return type(value)(map(_to_bodies, value))
    if isinstance(value, dict):
        return {key: _to_bodies(item) for key, item in value.items()}
    return value


def _describe_error(text: str) -> str:
    """Rephrase the msgspec error message `text` so that it quotes no value from the request."""
    where = _WHERE.search(text)
    at = f" at {where.group(1)}" if where and where.group(1) else ""
    if missing := _MISSING.match(text):
        return f"lacks the field {missing.group(1)}{at}"
    if text.startswith(_UNKNOWN):
        return f"has an unknown field{at}"
    expected = _EXPECTED.match(text)
    return f"is not valid{at}{f', which takes {expected.group(1)}' if expected else ''}"
