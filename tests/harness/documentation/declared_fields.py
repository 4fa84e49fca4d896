"""The fields that a msgspec type declares, at every depth, as dotted paths."""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import inspect


class DeclaredField(NamedTuple):
    """A field, with the struct that declares it."""

    path: str
    field: inspect.Field
    struct: inspect.StructType


def list_fields(declared: object, prefix: str) -> list[DeclaredField]:
    """Return a type's nested fields by dotted path; lists, mappings and unions add no segment."""
    return list(_walk(inspect.type_info(declared), prefix))


def _walk(info: inspect.Type, prefix: str) -> Iterator[DeclaredField]:
    match info:
        case inspect.StructType():
            for field in info.fields:
                path = f"{prefix}.{field.encode_name}"
                yield DeclaredField(path, field, info)
                yield from _walk(field.type, path)
        case inspect.UnionType(types=inner) | inspect.TupleType(item_types=inner):
            for member in inner:
                yield from _walk(member, prefix)
        case inspect.CollectionType(item_type=member) | inspect.DictType(value_type=member):
            yield from _walk(member, prefix)
