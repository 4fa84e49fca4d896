"""Parses `multipart/form-data` (RFC 7578) in memory, preserving the exact bytes of secrets.

Starlette's parser is unsuitable for secrets. It writes large uploads to a temporary file, and it
returns text fields as strings, which cannot be wiped and may end up in an error message.
"""

import re
from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from strongroom.cluster.client.credentials import VALUE_LIMIT
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.text import decode_text

BODY_LIMIT: Final = 3 * VALUE_LIMIT + 65_536
"""The maximum size of a submitted form, in bytes.

A form can contain both a typed secret and an uploaded secret. The typed secret can double in size,
because the browser converts LF to CRLF.
"""
MOST_PARTS: Final = 300
VALUE_FIELDS: Final = frozenset({"value", "file"})

_TYPE: Final = re.compile(r'multipart/form-data; *boundary="?([0-9A-Za-z\'()+_,./:=?-]{1,70})"?')
_NAME: Final = re.compile(
    rb'\r\ncontent-disposition: *form-data; *name="([a-z_]{1,32})"', re.IGNORECASE
)
_MALFORMED: Final = "this is not what the page's forms send; open the form again"


class Parts(NamedTuple):
    """The parsed fields of a `multipart/form-data` request."""

    texts: dict[str, str]
    """The ordinary fields by name. The values of a repeated field are joined by newlines."""
    values: dict[str, SecretBytes]
    """The fields that hold a secret's value."""
    cut_at: str = ""
    """The name of the field at which an oversized form was truncated, or "" if it was not."""


async def read_parts(content_type: str, chunks: AsyncIterator[bytes]) -> Parts:
    """Read and parse a `multipart/form-data` body. Raises InvalidRequest if it is malformed.

    Data beyond `BODY_LIMIT` is still read and then discarded, because a browser shows no response
    until its upload has finished.
    """
    body = bytearray()
    try:
        async for chunk in chunks:
            body += chunk[: BODY_LIMIT + 1 - len(body)]
        return parse_parts(content_type, body)
    finally:
        body[:] = bytes(len(body))


def parse_parts(content_type: str, body: bytes | bytearray) -> Parts:
    """Parse a `multipart/form-data` body. Raises InvalidRequest if it is malformed."""
    declared = _TYPE.fullmatch(content_type)
    if declared is None:
        raise InvalidRequest(_MALFORMED)
    before, *parts = (b"\r\n" + body).split(b"\r\n--" + declared[1].encode(), MOST_PARTS + 1)
    is_cut = len(body) > BODY_LIMIT
    if before or not parts or not (is_cut or parts.pop().rstrip() == b"--"):
        raise InvalidRequest(_MALFORMED)
    texts: dict[str, str] = {}
    values: dict[str, SecretBytes] = {}
    name = ""
    for part in parts:
        headers, separator, content = part.partition(b"\r\n\r\n")
        named = _NAME.search(headers)
        if named is None or not separator:
            raise InvalidRequest(_MALFORMED)
        name = named[1].decode().lower()
        if name in VALUE_FIELDS:
            values[name] = SecretBytes(content)
        elif not (is_cut and part is parts[-1]):  # the cut may have split a character
            text = decode_text(content, f"the field {name}")
            texts[name] = f"{texts[name]}\n{text}" if name in texts else text
    return Parts(texts, values, name if is_cut else "")
