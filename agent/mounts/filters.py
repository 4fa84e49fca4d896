"""The template filters, which extract part of a secret's value or change its encoding.

Errors are deliberately raised outside `except` blocks. Otherwise Python would chain the decoder's
exception, which may contain the secret.
"""

import binascii
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Final, assert_never

import msgspec

from strongroom.agent.mounts.escapes import Unwritable
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.postgresql_login import split_login
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.protocol.templates import Filter, FilterName
from strongroom.cluster.protocol.text import decode_text
from strongroom.cluster.protocol.undecodable import UNDECODABLE

_FROM_URL_ALPHABET: Final = bytes.maketrans(b"-_", b"+/")


def apply_filter(step: Filter, value: bytes) -> bytes:
    """Apply the template filter `step` to a secret's value, and return the result.

    Raises Unwritable if the value is unsuitable. The error message never contains the value.
    """
    match step.name:
        case FilterName.FIELD:
            return _select_field(value, step.argument)
        case FilterName.BASE64:
            return b64encode(value)
        case FilterName.BASE64_DECODE:
            return _decode_base64(value)
        case FilterName.POSTGRESQL_USER | FilterName.POSTGRESQL_PASSWORD:
            return _select_login_part(value, step)
        case _:
            assert_never(step.name)


def _select_field(value: bytes, name: str) -> bytes:
    """Return the field `name` of the JSON object in `value`.

    A string is decoded. Any other type is returned as its original JSON text, so that numbers are
    never rounded.
    """
    shown = f'`field "{quote_as_text(name)}"`'  # the agent's own commands print the error too
    with suppress(InvalidRequest, *UNDECODABLE):
        text = decode_text(value, "the value")
        fields = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
        field = bytes(fields.get(name, b"null"))
        if field == b"null":
            advice = "; for a nested field, repeat `field` for each level" if "." in name else ""
            raise Unwritable(f"has no value for {shown}{advice}")
        return msgspec.json.decode(field, type=str).encode() if field.startswith(b'"') else field
    raise Unwritable(f"has no JSON object where {shown} needs one")


def _decode_base64(value: bytes) -> bytes:
    """Decode standard or URL-safe base64 (RFC 4648). Padding and line breaks are optional."""
    letters = value.strip().translate(_FROM_URL_ALPHABET, delete=b"\r\n").rstrip(b"=")
    padding = b"=" * (-len(letters) % 4)
    with suppress(binascii.Error):
        return b64decode(letters + padding, validate=True)
    raise Unwritable("has no valid base64 where `base64-decode` needs it")


def _select_login_part(value: bytes, step: Filter) -> bytes:
    login = split_login(value)
    if login is None:
        raise Unwritable(
            f"was not generated for a hook of type postgresql, which `{step.name}` needs; "
            "create a secret with that hook and without a file, and insert that one"
        )
    role_suffix, password = login
    if step.name is FilterName.POSTGRESQL_PASSWORD:
        return password
    return step.argument.encode() + b"_" + role_suffix
