"""Builds those parts of a response that only repeat a record's fields. Only managers import it."""

import msgspec


def copy_fields[Response](record: object, declared: type[Response]) -> Response:
    """Return the fields of `record` that the TypedDict `declared` names, in that type's order.

    `msgspec.to_builtins` would not do: it includes internal fields, and leaves out the defaults
    that the store omits.
    """
    fields = {name: getattr(record, name) for name in declared.__annotations__}
    return msgspec.convert(fields, declared)
