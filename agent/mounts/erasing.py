"""Opens and erases a service's files without letting the service's program block the agent.

A program can lock its own file with F_SETLEASE (see fcntl(2)). Linux calls this a *file lease*; it
is unrelated to Strongroom's leases. The code calls a locked file *busy*.

Opening a busy file normally blocks for up to 45 s, which would stall the whole agent. So the agent
opens services' files only with `open_at_once`, which raises an error instead.

Source: docs/design/mounts.md#erasing.
"""

import fcntl
import os
import signal
import stat
from contextlib import suppress
from pathlib import Path

from strongroom.agent.host import linux
from strongroom.cluster.host.system import Entropy


class Eraser:
    """Erases secret files, and retries later if a program has locked a file with F_SETLEASE."""

    def __init__(self) -> None:
        self.busy: list[int] = []
        """File descriptors of deleted files that were busy, and so must still be truncated.

        The files were opened with O_PATH, which a file lease does not block.
        """

    def erase(self, directory: int, name: str) -> None:
        """Delete the file `name`, and also truncate it if no other hard link remains.

        Truncating removes the content even for processes that still have the file open.
        """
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
        """Try again to truncate the deleted files that a program had locked with F_SETLEASE.

        A program cannot hold such a lock forever. The kernel removes it some time after the agent's
        first attempt to open the file, by default after 45 s.
        """
        for file in tuple(self.busy):
            with suppress(OSError):
                _empty(file)
                self.busy.remove(file)
                os.close(file)

    def take_over(self, other: Eraser) -> None:
        """Take over the files that `other` has yet to erase, before `other` is closed."""
        self.busy += other.busy
        other.busy = []

    def close(self) -> None:
        """Try once more to erase the files that were locked, and close their file descriptors."""
        self.retry()
        while self.busy:
            os.close(self.busy.pop())


def open_at_once(path: str | Path, flags: int, *, dir_fd: int | None = None) -> int:
    """Open a file without blocking, and return its file descriptor.

    Raises BlockingIOError if another process has locked the file with F_SETLEASE.
    """
    return os.open(path, flags | os.O_NONBLOCK, dir_fd=dir_fd)


def write_all(fd: int, content: bytes) -> None:
    """Write all of `content` to `fd`, continuing after short writes, as on a nearly full tmpfs."""
    rest = memoryview(content)
    while rest:
        rest = rest[os.write(fd, rest) :]


def _empty(file: int) -> None:
    """Truncate a file, first overwriting it with random bytes if no other process has it open.

    An open file is not overwritten, because its reader could mistake the random bytes for the
    secret.
    """
    with linux.closing(open_at_once(f"/proc/self/fd/{file}", os.O_WRONLY)) as fd:
        try:
            if _lock_out_readers(fd):
                _overwrite(fd, os.fstat(fd).st_size)
        finally:
            os.ftruncate(fd, 0)


def _lock_out_readers(fd: int) -> bool:
    """Try to stop other processes from opening the file until `fd` is closed.

    Returns whether that worked. It fails if the file is already open or mapped elsewhere.

    The lock is a file lease (F_SETLEASE). Only a file's owner can take it, so the agent makes
    itself the owner. Each blocked `open` sends the agent a signal. The harmless SIGURG is chosen
    for that, because the default, SIGIO, would kill the agent.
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
