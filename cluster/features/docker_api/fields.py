"""Matches the field names in a Docker client's JSON with the declared ones. Pure.

The Docker Engine ignores the case of field names, so clients spell them differently. They also send
unset fields, with a zero value. But a value in a field that has no meaning here is refused, because
the client would believe that it took effect.
"""

from collections.abc import Callable
from typing import Any, get_args

from strongroom.cluster.api.bodies import body_fields
from strongroom.cluster.protocol.api.declaration import Body
from strongroom.cluster.protocol.errors import InvalidRequest


def select_known_fields(
    sent: object, hint: object, refusal: Callable[[str, str], InvalidRequest], path: str = ""
) -> object:
    """Return the JSON value `sent` with only the fields that the type `hint` declares.

    The result uses the declared spelling. An undeclared field raises `refusal(path, name)`, unless
    it is empty. `path` is the location of `sent` in the request, such as `TaskTemplate.`.
    """
    bodies: list[Any] = [
        candidate
        for candidate in (hint, *get_args(hint))
        if Body in getattr(candidate, "__mro__", ())
    ]
    if bodies and isinstance(sent, list):
        return [
            select_known_fields(item, bodies[0], refusal, path) if isinstance(item, dict) else None
            for item in sent
        ]
    if not bodies or not isinstance(sent, dict):
        return sent
    fields = body_fields(bodies[0])
    names = {name.lower(): name for name in fields}
    known = {}
    for key, value in sent.items():
        name = names.get(key.lower())
        if name is not None and value is not None:
            if name in known:
                raise InvalidRequest(f"the body has {path}{name} in two spellings; send only one")
            known[name] = select_known_fields(value, fields[name], refusal, f"{path}{name}.")
        # An empty object chooses a service's mode, as in {"GlobalJob": {}}.
        elif not _is_empty(value) or (path == "Mode." and value is not None):
            raise refusal(path, key)
    return known


def _is_empty(value: object) -> bool:
    """Return whether `value` has only zero values, which Go clients send for unset fields."""
    left = [value]
    while left:
        item = left.pop()
        if isinstance(item, dict):
            left.extend(item.values())
        elif item:
            return False
    return True
