"""The format that `backup export` writes and `secret import` reads.

An export to a pipe is a sequence of batches. Each batch is one line of JSON. The last batch is
marked, so that a truncated export is detected:

    {"strongroom_export":1,"batch":1,"last":true,"secrets":[{"name":…,"labels":{…},"value":BASE64}]}

An export to a directory has one file for each secret, named after the secret and containing its
exact value. An index file (`INDEX`) contains the JSON batches without the values.
Source: docs/reference/formats.md#exported-secrets.
"""

from collections.abc import Iterable, Iterator
from itertools import count
from typing import Final, Literal

import msgspec

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.undecodable import UNDECODABLE

MAGIC: Final = b'{"strongroom_export":'
INDEX: Final = ".strongroom-export"
"""The name of the index file in an export directory.

It cannot collide with a secret's file, because secret names start with a letter or digit.
"""
BATCH_SECRETS: Final = 1000
BATCH_BYTES: Final = 4 * 1024 * 1024
"""The maximum size of one JSON line in the output of `backup export`."""
_FRAME_BYTES: Final = 128
"""The bytes reserved in each JSON line for fields other than `secrets`, such as `batch`."""


class ExportedSecret(msgspec.Struct, frozen=True, omit_defaults=True):
    """One secret in the output of `backup export`."""

    name: str
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    value: bytes = b""
    """The secret's value. It is empty in the index file of an export to a directory."""
    confined_to: tuple[str, ...] = ()
    generator: str = ""
    """With `length`, what `secret rotate --generate` would generate without a schedule."""
    length: int = 0

    def __repr__(self) -> str:
        return f"ExportedSecret(name={self.name!r})"


class _Batch(msgspec.Struct, frozen=True):
    strongroom_export: Literal[1]
    batch: int
    last: bool
    secrets: list[ExportedSecret]


def encode_batches(secrets: Iterable[ExportedSecret]) -> Iterator[bytes]:
    """Yield `secrets` as JSON lines in the format of `backup export`.

    The line that marks the export as complete is yielded only after `secrets` is exhausted.
    """
    numbers = count(1)
    batch: list[ExportedSecret] = []
    size = _FRAME_BYTES
    for secret in secrets:
        added = len(msgspec.json.encode(secret)) + 1
        if len(batch) == BATCH_SECRETS or size + added > BATCH_BYTES:
            yield _encode_line(_Batch(1, next(numbers), last=False, secrets=batch))
            batch, size = [], _FRAME_BYTES
        batch.append(secret)
        size += added
    yield _encode_line(_Batch(1, next(numbers), last=True, secrets=batch))


def _encode_line(batch: _Batch) -> bytes:
    return msgspec.json.encode(batch) + b"\n"


def decode_batches(lines: Iterable[bytes]) -> Iterator[tuple[int, ExportedSecret]]:
    """Parse the JSON lines of `backup export`, and yield (batch number, secret) pairs.

    Raises InvalidRequest unless `lines` is exactly one complete export. The error may come after
    some secrets have been yielded.
    """
    is_complete = False
    for number, line in enumerate(filter(bytes.strip, lines), 1):
        try:
            batch = msgspec.json.decode(line, type=_Batch)
        except UNDECODABLE:
            # msgspec's message may quote a value.
            raise InvalidRequest(
                f"batch {number} of the export is cut off or changed, or of a newer release; "
                "nothing was imported; run `strongroom backup export` again"
            ) from None
        if is_complete or batch.batch != number:
            raise InvalidRequest(
                f"batch {number} of the export is out of order; nothing was imported; import each "
                "export whole, and by itself"
            )
        is_complete = batch.last
        yield from ((number, secret) for secret in batch.secrets)
    if not is_complete:
        raise InvalidRequest(
            "the export is incomplete; nothing was imported; run `strongroom backup export` again"
        )
