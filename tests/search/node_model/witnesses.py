"""The functions that run as a test account to read files, query sockets and hold files open.

Access control is not simulated: the real kernel and the real agent decide what the account reads.
"""

import fcntl
import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Final

from strongroom.agent.workload.call import Refused, ask

ACCOUNTS: Final = {"web": 63_901, "other": 63_902, "owner": 63_903, "nobody": 65_534}
LEASES: Final = {"read-lease": fcntl.F_RDLCK, "write-lease": fcntl.F_WRLCK}
GRIPS: Final = ("open", "lock", *LEASES)
TIMEOUT_S: Final = 120.0
"""The timeout for a child process to respond. All other checks use a fake clock."""
_FLAGS: Final = os.O_RDONLY | os.O_NONBLOCK

Inode = tuple[int, int]


def serve(pipe: Connection) -> None:
    signal.signal(signal.SIGIO, signal.SIG_IGN)  # the request to give up a lease
    while True:
        function, arguments = pipe.recv()
        pipe.send(function(*arguments))


def read_paths(paths: Iterable[str]) -> dict[str, bytes | Inode]:
    """Read the files in `paths`, and return their contents by path.

    Missing and forbidden files are left out. If a kernel lease (F_SETLEASE) blocks a read, the
    file's inode takes the place of its content.
    """
    found: dict[str, bytes | Inode] = {}
    for path in paths:
        try:
            fd = os.open(path, _FLAGS)
        except BlockingIOError:
            status = os.stat(path)  # noqa: PTH116  # paths are plain text here, for speed
            found[path] = status.st_dev, status.st_ino
        except PermissionError, FileNotFoundError:
            continue
        else:
            found[path] = os.read(fd, 65_536)
            os.close(fd)
    return found


def read_from_socket(path: str, names: Iterable[str]) -> dict[str, bytes]:
    found = {}
    with suppress(PermissionError, FileNotFoundError, ConnectionError, ValueError):
        for name in names:
            with suppress(Refused):
                found[name] = ask(path, {"op": "get", "name": name}, 2 * TIMEOUT_S)
    return found


def hold(path: str, grip: str) -> tuple[int, str] | None:
    """Open `path`, and try to lock the file in the way that `grip` names.

    `grip` is "lock", "read-lease" or "write-lease". It can also be "open", which takes no lock.

    Returns the file descriptor and the grip obtained, which is "open" if the kernel refused the
    lock. Returns None if the file cannot be opened.
    """
    try:
        fd = os.open(path, _FLAGS)
    except OSError:
        return None
    try:
        if grip == "lock":
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            fcntl.lockf(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        elif grip in LEASES:
            fcntl.fcntl(fd, fcntl.F_SETLEASE, LEASES[grip])
    except PermissionError, BlockingIOError:
        return fd, "open"
    return fd, grip


def release(fd: int) -> None:
    """Release any lease or lock on `fd`, and leave the file open."""
    fcntl.flock(fd, fcntl.LOCK_UN)
    fcntl.lockf(fd, fcntl.LOCK_UN)
    with suppress(BlockingIOError, PermissionError):  # it has no lease
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)


def read_descriptor(fd: int) -> tuple[bytes, Inode, int]:
    """Return the content, the inode and the hard link count of the open file `fd`."""
    status = os.fstat(fd)
    return os.pread(fd, 65_536, 0), (status.st_dev, status.st_ino), status.st_nlink
