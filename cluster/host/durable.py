"""Atomic, durable file writes: after a crash, a file has either its old or its new content.

The content is written to a temporary file of mode 0600, which is flushed and renamed. Then the
directory is flushed. Use `NewFile` to write large content in pieces. Never use this module for a
secret's value, which must not reach a disk. Source: rename(2), fsync(2), flock(2).
"""

import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.protocol.errors import AlreadyExists

PART: Final = ".part"
_MODE = 0o600


def create(path: Path, content: bytes) -> None:
    """Create a new file atomically, and flush it to disk.

    Raises AlreadyExists if `path` exists, and OSError if the write fails.
    """
    temporary = _write_temporary(path, content)
    try:
        # Unlike a rename, a hard link never replaces an existing file.
        path.hardlink_to(temporary)
    except FileExistsError:
        raise AlreadyExists(f"{path} exists already; move it away first") from None
    finally:
        temporary.unlink()
    flush_directory(path.parent)


def replace(path: Path, content: bytes, *, shared: bool = False, flush: bool = True) -> None:
    """Create or overwrite a file atomically, and flush it to disk.

    Pass `shared=True` if other processes may write the file at the same time. `flush=False` skips
    fsync, so a power cut can undo the write.

    A failed write raises OSError and leaves the old file intact.
    """
    _write_temporary(path, content, str(os.getpid()) if shared else "tmp", flush=flush).replace(
        path
    )
    if flush:
        flush_directory(path.parent)


def read(path: Path) -> bytes | None:
    """Return the content of a file, or None if there is none."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def remove(path: Path) -> None:
    """Remove a file if it exists; the removal is durable on return."""
    path.unlink(missing_ok=True)
    flush_directory(path.parent)


def flush_directory(directory: Path) -> None:
    """Flush a directory, which makes new, renamed and removed names in it durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class NewFile:
    """A file that is written in pieces, and appears at its path only when it is complete.

    Write to `content`, then call `finish`. Until then, the file's name has the suffix `.part`.
    """

    def __init__(self, path: Path) -> None:
        """Create the `.part` file. Raises FileExistsError if it exists, or another OSError."""
        self.path = path
        self.part = path.with_name(path.name + PART)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        self.content = os.fdopen(os.open(self.part, flags, _MODE), "wb")

    def flush(self) -> None:
        """Flush the content written so far to disk, using fsync."""
        self.content.flush()
        os.fsync(self.content.fileno())

    def finish(self) -> None:
        """Flush the file and rename it to its final name, durably."""
        self.flush()
        self.part.rename(self.path)
        flush_directory(self.path.parent)

    def close(self) -> None:
        """Close the file, and delete it unless `finish` has been called."""
        self.part.unlink(missing_ok=True)
        # On a full disk the buffer cannot be written. A finished file has none left.
        with suppress(OSError):
            self.content.close()


def lock(path: Path) -> int:
    """Lock a file, and return a descriptor that holds the lock until it is closed.

    Raises BlockingIOError while another process holds it.
    """
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _MODE)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _write_temporary(
    path: Path, content: bytes, suffix: str = "tmp", *, flush: bool = True
) -> Path:
    temporary = path.with_name(f".{path.name}.{suffix}")
    temporary.unlink(missing_ok=True)  # a crash may have left it
    # O_EXCL does not follow a symbolic link that an attacker put there.
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, _MODE)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            if flush:
                os.fsync(descriptor)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise
    return temporary
