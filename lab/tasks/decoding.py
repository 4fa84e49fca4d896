"""Finds secret values in data that was encoded or compressed, even in several layers.

Every decoder is applied to the data, and then again to each decoded result. Most results are
garbage, but the secret values are random, so garbage is very unlikely to match them.
"""

import base64
import binascii
import bz2
import codecs
import lzma
import re
import struct
import zlib
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from urllib.parse import unquote_to_bytes

_DEPTH = 4
_LIMIT = 16 << 20
"""The number of decoded bytes after which a search stops decoding further layers.

It is also the maximum output of one decompression.
"""
_LARGE_PART = 16
"""An API key counts as leaked if this many of its characters appear in a row.

A masked key, which shows only a few characters, stays below this threshold.
"""
_BLANKS = re.compile(rb"[\s\0]+|\\[nr]")
_ESCAPE = re.compile(rb"\\(?:x|u00)(?=[0-9a-fA-F]{2})")
_BASE64 = re.compile(rb"[\w+/-]{24,}")
_BASE32 = re.compile(rb"[A-Z2-7]{24,}")
_HEX = re.compile(rb"[0-9a-fA-F]{24,}")
_DUMP_LINE = re.compile(rb"(?m)^[0-9a-f]{6,8}:?((?: {0,2}[0-9a-f]{2}){1,16})")
_ZIP_ENTRY = re.compile(rb"(?s)PK\x03\x04.{22}(.{4})")
_STREAMS = (
    (rb"\x1f\x8b\x08|\x78[\x01\x5e\x9c\xda]", lambda: zlib.decompressobj(zlib.MAX_WBITS | 32)),
    (rb"BZh[1-9]", bz2.BZ2Decompressor),
    (rb"\xfd7zXZ", lzma.LZMADecompressor),
)


def contains(data: bytes, value: bytes) -> bool:
    """Return whether the data contains the value, in plain or encoded form."""
    return any(value in reading for reading in list_readings(data))


def find_keys(data: bytes, keys: Collection[str]) -> list[str]:
    """Return the API keys among `keys` that appear in `data`, in plain or encoded form.

    Part of a key is enough, if that part is at least 16 characters long.
    """
    readings = list_readings(data) if keys else ()
    return sorted({key for reading in readings for key in keys if shows_part(reading, key)})


def shows_part(data: bytes, key: str) -> bool:
    """Return whether `data` contains at least 16 consecutive characters of `key` in plaintext."""
    starts = range(len(key) - _LARGE_PART + 1)
    return any(key[start : start + _LARGE_PART].encode() in data for start in starts)


def list_readings(data: bytes) -> Iterator[bytes]:
    """Yield the possible readings of `data`: first `data` itself, then its decoded forms.

    Each result is decoded again, for up to `_DEPTH` layers. This uncovers, for example, a value
    that was compressed and then encoded as base64.
    """
    seen, queue, decoded = {data}, deque([(data, 0)]), 0
    while queue:
        reading, depth = queue.popleft()
        yield reading
        if depth < _DEPTH and decoded < _LIMIT:
            decoded += len(reading)
            for result in (*_decompress(reading), *_decode(reading), *_rearrange(reading)):
                if result not in seen:
                    seen.add(result)
                    queue.append((result, depth + 1))


def _rearrange(data: bytes) -> Iterator[bytes]:
    yield _BLANKS.sub(b"", data)
    # A log puts a time before each line of a wrapped value.
    yield b"".join(line.rpartition(b" ")[2] for line in data.splitlines())
    yield b"".join(_DUMP_LINE.findall(data))
    yield unquote_to_bytes(_ESCAPE.sub(b"%", data))
    yield data[::-1]
    yield codecs.encode(data.decode("latin-1"), "rot13").encode("latin-1")


def _decode(data: bytes) -> Iterator[bytes]:
    """Yield the results of decoding `data` as base64, base32 and hex.

    Unrelated text may precede an encoded value, and shift its alignment. So each encoding is tried
    at every alignment: base64, for example, at four offsets.
    """
    data = _BLANKS.sub(b"", data)
    for digits, group, decode in (
        (_BASE64, 4, _decode_base64),
        (_BASE32, 8, base64.b32decode),
        (_HEX, 2, binascii.unhexlify),
    ):
        runs = [run[start:] for run in digits.findall(data) for start in range(group)]
        yield b"".join(decode(run + b"A" * (-len(run) % group)) for run in runs)


def _decode_base64(digits: bytes) -> bytes:
    """Decode base64 that uses either the standard or the URL-safe alphabet."""
    return base64.b64decode(digits.replace(b"-", b"+").replace(b"_", b"/"))


def _decompress(data: bytes) -> Iterator[bytes]:
    view = memoryview(data)
    for magic, create in _STREAMS:
        for stream in re.finditer(magic, data):
            with suppress(zlib.error, lzma.LZMAError, OSError):
                yield create().decompress(view[stream.start() :], _LIMIT)
    for entry in _ZIP_ENTRY.finditer(data):
        name_length, extra_length = struct.unpack("<HH", entry[1])
        content = view[entry.end() + name_length + extra_length :]
        with suppress(zlib.error):
            yield zlib.decompressobj(-zlib.MAX_WBITS).decompress(content, _LIMIT)
