"""Reads and erases files that services' programs use too, without ever waiting for a program.

The owner of a file can take a *file lease* on it (fcntl(2), "Leases"), which is unrelated to the
leases that managers grant. The kernel then makes every other `open` wait, by default for 45 s. One
loop serves all services of a node, so the agent opens their files only with `open_at_once`, which
fails instead. Such a file is *busy*.

Source: docs/design/mounts.md#erasing.
"""

import fcntl
import os
import signal
import stat
from contextlib import suppress
from pathlib import Path

from strongroom.agent import linux
from strongroom.cluster.host.system import Entropy


class Eraser:
    """Erases files, and holds the busy ones until they can be emptied."""

    def __init__(self) -> None:
        self.busy: list[int] = []
        """Descriptors of unlinked files that are not emptied yet. O_PATH avoids the file lease."""

    def erase(self, directory: int, name: str) -> None:
        """Unlink a file. If this is its last link, also empty it for all who still use it."""
        with linux.opened(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory) as file:
            status = os.fstat(file)
            if stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
                os.chmod(name, 0o600, dir_fd=directory)
                try:
                    _empty(file)
                except BlockingIOError:
                    self.busy.append(os.dup(file))
        os.unlink(name, dir_fd=directory)

    def retry(self) -> None:
        """Empty the files that are no longer busy.

        The first attempt has told the program to release its lease, and the kernel enforces that.
        """
        for file in tuple(self.busy):
            with suppress(OSError):
                _empty(file)
                self.busy.remove(file)
                os.close(file)

    def take_over(self, other: "Eraser") -> None:
        """Take the busy files of another eraser, whose mount is being removed."""
        self.busy += other.busy
        other.busy = []

    def close(self) -> None:
        """Make a last attempt to empty the busy files, and close their descriptors."""
        self.retry()
        while self.busy:
            os.close(self.busy.pop())


def open_at_once(path: str | Path, flags: int, *, dir_fd: int | None = None) -> int:
    """Return a descriptor of a service's file. Raises BlockingIOError if the file is busy."""
    return os.open(path, flags | os.O_NONBLOCK, dir_fd=dir_fd)


def write_all(fd: int, content: bytes) -> None:
    """Write all of `content`: a nearly full tmpfs accepts a part before it returns ENOSPC."""
    rest = memoryview(content)
    while rest:
        rest = rest[os.write(fd, rest) :]


def _empty(file: int) -> None:
    """Truncate a file, and overwrite it first if nobody has it open.

    A reader must never take the random filler for a value, so a file that is open is only emptied.
    """
    with linux.closing(open_at_once(f"/proc/self/fd/{file}", os.O_WRONLY)) as fd:
        try:
            if _lock_out_readers(fd):
                _overwrite(fd, os.fstat(fd).st_size)
        finally:
            os.ftruncate(fd, 0)


def _lock_out_readers(fd: int) -> bool:
    """Make every `open` of a file wait until `fd` is closed; False if somebody has it open.

    The kernel grants a write lease only to the file's owner, and only while there is no other
    descriptor or mapping. It signals each waiting `open`, by default with SIGIO, which would end
    the agent; SIGURG is ignored.
    """
    try:
        # Not earlier: a program that loses a busy file's ownership cannot release its lease.
        if os.fstat(fd).st_uid != os.geteuid():
            os.fchown(fd, os.geteuid(), -1)
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError:
        return False
    return True


def _overwrite(fd: int, size: int) -> None:
    # By default, the kernel does not clear the pages that a tmpfs frees. The filler is random,
    # because a pipe that splice(2) filled still refers to these pages, and its reader must not get
    # zeros, which are a key that everybody knows.
    write_all(fd, Entropy().token(size))
