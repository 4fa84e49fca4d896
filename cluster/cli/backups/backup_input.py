"""Makes a command's backup arguments available as regular files, even if they are pipes.

A backup is read several times, and from its end, which a pipe does not allow. So a piped backup is
first copied to a temporary directory. This is safe, because a backup is encrypted.
"""

import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from strongroom.cluster.backup.file import MAGIC
from strongroom.cluster.protocol.errors import InvalidRequest

_STANDARD_INPUT: Final = frozenset({"-", "/dev/stdin", "/dev/fd/0"})


def check_standard_input(*sources: str | None) -> None:
    """Raise InvalidRequest if a command would have to read standard input more than once.

    `sources` holds the file names that the user gave for backups and keys.
    """
    if sum(source in _STANDARD_INPUT for source in sources) > 1:
        raise InvalidRequest(
            "only one backup or key can come from standard input; name a file for the other"
        )


@contextmanager
def backup_files(names: Sequence[str]) -> Iterator[list[Path]]:
    """Yield a regular file for each name, and delete temporary copies afterwards.

    The name `-` is standard input.
    """
    with ExitStack() as stack:
        paths = []
        for name in names:
            path = Path(name)
            if name in _STANDARD_INPUT:
                path = _copy_stream(sys.stdin.buffer, "standard input", stack)
            elif path.is_fifo() or path.is_char_device():
                path = _copy_stream(stack.enter_context(path.open("rb")), path.name, stack)
            paths.append(path)
        yield paths


def _copy_stream(stream: BinaryIO, name: str, stack: ExitStack) -> Path:
    """Copy a stream to a temporary file. `name` becomes its file name, which errors show."""
    if stream.isatty():
        raise InvalidRequest("a backup is binary data; name a file, or redirect standard input")
    if stream.read(len(MAGIC)) != MAGIC:
        raise InvalidRequest(f"{name} is not a backup; `strongroom backup create -` writes one")
    try:
        path = Path(stack.enter_context(tempfile.TemporaryDirectory())) / name
        with path.open("wb") as copy:
            copy.write(MAGIC)
            shutil.copyfileobj(stream, copy)
    except OSError:
        raise InvalidRequest(
            f"there is no room for a temporary copy of {name}; name a file, or set TMPDIR to a "
            "writable directory with room for the backup"
        ) from None
    return path
