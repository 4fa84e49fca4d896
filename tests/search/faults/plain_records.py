"""Converts the store's records to plain dictionaries, independent of their stored format."""

from enum import Enum
from typing import Any

import msgspec

from strongroom.cluster.protocol.secret_bytes import SecretBytes


def to_plain(value: Any) -> Any:
    """Convert a record, or a field's value, recursively to dictionaries, lists and scalars."""
    match value:
        case msgspec.Struct():
            return {name: to_plain(getattr(value, name)) for name in value.__struct_fields__}
        case tuple() | list() | frozenset():
            return [to_plain(item) for item in value]
        case dict():
            return {key: to_plain(item) for key, item in value.items()}
        case Enum():
            return value.value
        case bytes():
            return value.hex()
        case SecretBytes():
            return value.reveal().hex()
        case _:
            return value
