"""Atomic, durable file writes: after a crash, a file has either its old or its new content.

The content is written to a temporary file of mode 0600, which is flushed and renamed. Then the
directory is flushed. Use `NewFile` to write large content in pieces. Never use this module for a
secret's value, which must not reach a disk.

A deleted or replaced file stays readable in the disk's free blocks. So use `erase` and
`replace_and_erase` for a file that contains a key, unless a container may have mounted the file and
still needs that key. Source: rename(2), fsync(2), flock(2), fcntl(2).
"""

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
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
    _write_temporary(path, content, shared=shared, flush=flush).replace(path)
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


def erase(path: Path) -> None:
    """Remove a key file durably if it exists, and then try to overwrite its content on the disk.

    Content that somebody may still need is not overwritten: the target of a symbolic link, a file
    with another hard link, and a file that is open elsewhere. A bind mount of the file itself
    cannot be detected, and shows zeros afterwards. The limits in `advise_erasing` apply too.
    """
    if os.path.lexists(path):
        with _overwriting_afterwards(path):
            remove(path)


def replace_and_erase(path: Path, content: bytes) -> None:
    """Write a key file as `replace` does, and then overwrite the old content as `erase` does."""
    erase(_temporary_path(path, shared=False))  # a crash may have left a key in it
    with _overwriting_afterwards(path):
        replace(path, content)


def advise_erasing(path: Path | str, *, sudo: bool = False) -> str:
    """Return the advice on how to erase a key file, as a clause that begins with "erase it".

    The advised command uses sudo if `sudo` is true, or if this process runs under sudo.
    """
    import shlex  # noqa: PLC0415  # every command loads this module, and few get here

    shred = "sudo shred" if sudo or "SUDO_USER" in os.environ else "shred"
    # Given a symbolic link, `shred -u` would leave its target behind, filled with random bytes.
    command = f"{shred} -u {shlex.quote(os.path.realpath(path))}"
    return (
        f"erase it with `{command}` (rm and mv leave the key on the disk; flash memory, "
        "copy-on-write file systems and snapshots can keep it even after shred)"
    )


def flush_directory(directory: Path) -> None:
    """Flush a directory, which makes new, renamed and removed names in it durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def flush_tree(top: Path) -> None:
    """Flush every file and directory under `top`, and `top` itself."""
    for directory, _subdirectories, files in os.walk(top):
        for name in files:
            descriptor = os.open(Path(directory) / name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
        flush_directory(Path(directory))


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


@contextmanager
def removing_on_failure(path: Path) -> Iterator[None]:
    """Remove the half-written file at `path` if an error or a signal ends the block."""
    try:
        yield
    except BaseException:
        with suppress(OSError):
            if stat.S_ISREG(path.lstat().st_mode):  # not /dev/stdout
                path.unlink()
        raise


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


@contextmanager
def _overwriting_afterwards(path: Path) -> Iterator[None]:
    """Overwrite the file that is now at `path`, once the block has durably removed or replaced it.

    In the opposite order, a power cut could leave zeros in place of the only seal file. The open
    descriptor keeps the file system from freeing the file's blocks in between.
    """
    descriptor = None
    with suppress(FileNotFoundError):
        descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    if descriptor is None:
        yield
        return
    try:
        yield
        # The change has happened. An error would tell the caller that the old file is still there.
        with suppress(OSError):
            _overwrite_if_unused(Path(f"/proc/self/fd/{descriptor}"))
    finally:
        os.close(descriptor)


def _overwrite_if_unused(deleted: Path) -> None:
    status = deleted.stat()
    if not stat.S_ISREG(status.st_mode) or status.st_nlink > 0:
        return
    if not status.st_mode & stat.S_IWUSR:
        deleted.chmod(_MODE)
    with deleted.open("r+b") as file:
        if not _is_open_elsewhere(file.fileno()):
            file.write(bytes(status.st_size))
            file.flush()
            os.fsync(file.fileno())  # or the kernel would discard the zeros with the file


def _is_open_elsewhere(descriptor: int) -> bool:
    """Return whether a file is known to have another reader, such as a backup program.

    Linux refuses a write lease on such a file. While we hold the lease, another `open` sends us a
    signal. The harmless SIGURG is chosen for that, because the default would kill this process.
    """
    import signal  # noqa: PLC0415  # every command loads this module, and few get here

    try:
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _temporary_path(path: Path, *, shared: bool) -> Path:
    return path.with_name(f".{path.name}.{os.getpid() if shared else 'tmp'}")


def _write_temporary(
    path: Path, content: bytes, *, shared: bool = False, flush: bool = True
) -> Path:
    temporary = _temporary_path(path, shared=shared)
    temporary.unlink(missing_ok=True)  # a crash may have left it
    # O_EXCL does not follow a symbolic link that an attacker put there.
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, _MODE)
    with removing_on_failure(temporary), os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        if flush:
            os.fsync(descriptor)
    return temporary
