"""Parses the JSON output of `vault kv get` and `bao kv get`, for KV engine versions 1 and 2."""

from collections.abc import Collection, Iterator

from strongroom.cluster.features.imports import entries
from strongroom.cluster.features.imports.placeholders import is_placeholder
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def read_vault(text: str, keys: Collection[str] = ()) -> Iterator[entries.Entry]:
    """Yield an entry for each field in Vault's JSON output, limited to `keys` if given.

    Raises InvalidRequest if `text` is malformed.
    """
    documents = (document for document, _ in entries.read_json_documents(text))
    fields = (field for document in documents for field in _secret_fields(document))
    for number, (key, value) in enumerate(fields, 1):
        if entries.is_chosen(key, keys):
            raw = _encode_value(value, number)
            yield entries.Entry(
                f"field {number}", key, SecretBytes(raw), is_placeholder=is_placeholder(raw)
            )


def _secret_fields(document: object) -> entries.JsonObject:
    fields = _get_field(document, "data")
    is_kv_2 = isinstance(fields, entries.JsonObject) and "data" in dict(fields)
    if is_kv_2 and isinstance(_get_field(fields, "metadata"), entries.JsonObject):
        fields = _get_field(fields, "data")
    if not isinstance(fields, entries.JsonObject):
        raise InvalidRequest(
            "the JSON contains no secret; take the output of `vault kv get -format=json PATH`, or "
            + entries.STORE_WHOLE_FILE
        )
    return fields


def _get_field(parent: object, name: str) -> object:
    found = (
        [item for key, item in parent if key == name]
        if isinstance(parent, entries.JsonObject)
        else []
    )
    if len(found) > 1:
        raise InvalidRequest(f"the JSON has the field `{name}` twice; keep one")
    return found[0] if found else None


def _encode_value(value: object, number: int) -> bytes:
    """Convert a JSON field's value to the bytes that `vault kv get -field` would print.

    `number` is the field's position, for error messages.
    """
    match value:
        case None:
            return b""
        case str():
            try:
                return value.encode()
            except UnicodeEncodeError:  # half of a pair of \\u escapes
                raise InvalidRequest(f"field {number} is not valid text") from None
        case bool():
            return b"true" if value else b"false"
        case _:
            raise InvalidRequest(
                f"field {number} contains fields itself; store it as JSON with "
                "`strongroom secret create`, and name the other KEYs to import"
            )
