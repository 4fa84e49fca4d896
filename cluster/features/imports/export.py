"""Reads the stream or directory that `backup export` wrote, for `secret import`.

The data comes from Strongroom itself, so names and values are accepted unchanged, even if a value
looks encrypted or mistyped. The whole export is read before the first secret is stored.
"""

from collections.abc import Collection, Iterator
from pathlib import Path
from typing import BinaryIO

from strongroom.cluster.client.credentials import VALUE_LIMIT
from strongroom.cluster.features.backup_export import export_format
from strongroom.cluster.features.imports.entries import Entry, is_chosen
from strongroom.cluster.host.written_files import open_secret_file, read_secret_file
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def read_export_stream(start: bytes, rest: BinaryIO, keys: Collection[str] = ()) -> list[Entry]:
    """Read secrets from the output of `backup export`.

    `start` has the bytes that were already read, and `rest` is the remaining stream. If `keys` is
    not empty, only the secrets with these names are returned.
    """
    return [
        _entry(number, secret, SecretBytes(secret.value))
        for number, secret in export_format.decode_batches(_read_lines(start, rest))
        if is_chosen(secret.name, keys)
    ]


def read_export_folder(folder: Path, keys: Collection[str] = ()) -> list[Entry]:
    """Read secrets from a directory that `backup export` wrote.

    If `keys` is not empty, only the secrets with these names are read.
    """
    entries = []
    with open_secret_file(str(folder / export_format.INDEX), "index of the export") as index:
        listed = list(export_format.decode_batches(_read_lines(b"", index)))
    for number, secret in listed:
        if not is_chosen(secret.name, keys):
            continue
        # A folder from elsewhere could name this operator's own keys, by a path or by a link.
        path = folder / check_name(secret.name)
        if path.is_symlink() or not path.is_file():
            raise InvalidRequest(
                f"{secret.name} is missing from the export, or is not a regular file; nothing was "
                "imported; export it again, or name the secrets to import as KEYs"
            )
        value = read_secret_file(str(path), VALUE_LIMIT, "secret")
        entries.append(_entry(number, secret, value))
    return entries


def _entry(batch: int, secret: export_format.ExportedSecret, value: SecretBytes) -> Entry:
    return Entry(
        f"batch {batch}",
        secret.name,
        value,
        labels=secret.labels,
        confined_to=secret.confined_to,
        generator=secret.generator,
        length=secret.length,
    )


def _read_lines(start: bytes, rest: BinaryIO) -> Iterator[bytes]:
    """Yield the lines of `rest`, with `start` prepended to the first line.

    A line longer than `BATCH_BYTES` is yielded in pieces.
    """
    yield start + rest.readline(export_format.BATCH_BYTES)
    while line := rest.readline(export_format.BATCH_BYTES):
        yield line
