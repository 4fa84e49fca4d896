"""Reads a manager's exported audit log files for a backup, and writes them on restore.

A backup contains each file unchanged. The files are already encrypted (`store.audit_export`), and
the store retains every root key needed to decrypt them. Each file's modification time is preserved,
because the setting `audit_keep_days` uses it to expire the file.
"""

import os
import re
from collections.abc import Generator, Iterable
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Final

import msgspec

from strongroom.cluster.backup.file import EXPORT_NAME, ExportPiece, Time
from strongroom.cluster.host.durable import NewFile
from strongroom.cluster.store.audit_export import archive_paths

PIECE_BYTES: Final = 256 * 1024


class Export(msgspec.Struct, frozen=True):
    """The name, size and modification time of an exported audit log file on a manager."""

    name: str
    size: int
    modified_at: Time

    @property
    def number(self) -> int:
        """The export's sequence number: the Nth trim of the audit log writes export N."""
        return int(self.name.partition("-")[0])


def is_export_name(name: str) -> bool:
    """Return whether `name` has the form of an audit export's file name."""
    return re.search(EXPORT_NAME, name) is not None


def list_exports(directory: Path) -> list[Export]:
    """Return the exported audit log files in `directory`, oldest first. Does blocking I/O."""
    found = []
    for path in archive_paths(directory):
        with suppress(FileNotFoundError):  # it has just expired
            status = path.stat()
            if is_export_name(path.name):
                found.append(Export(path.name, status.st_size, status.st_mtime))
    return found


def find_first_gap(exports: Iterable[Export], after: int = 0) -> int:
    """Return the number of the first audit export that is missing from `exports`.

    Given exports 1, 2 and 4, the result is 3. Only numbers above `after` are considered.
    """
    numbers = {export.number for export in exports}
    number = after + 1
    while number in numbers:
        number += 1
    return number


def read_pieces(directory: Path, exports: Iterable[Export]) -> Generator[ExportPiece]:
    """Yield the content of the files in `exports`, in chunks. Blocks, and raises OSError."""
    for export in exports:
        with (directory / export.name).open("rb") as file:
            while content := file.read(PIECE_BYTES):
                yield ExportPiece(export.name, export.modified_at, content)


def write_pieces(directory: Path, pieces: Iterable[ExportPiece]) -> None:
    """Reassemble exported audit log files from `pieces`, and flush them to `directory`.

    Existing files with the same names are replaced. Does blocking I/O, and raises OSError.
    """
    for (name, modified_at), of_file in groupby(
        pieces, lambda piece: (piece.name, piece.modified_at)
    ):
        directory.mkdir(mode=0o700, exist_ok=True)
        file = NewFile(directory / name)
        try:
            for piece in of_file:
                file.content.write(piece.content)
            file.content.flush()
            os.utime(file.part, (modified_at, modified_at))
            file.finish()
        finally:
            file.close()
