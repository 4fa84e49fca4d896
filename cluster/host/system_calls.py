"""System calls that some builds of Python omit: memfd_create, pidfd_open, pidfd_send_signal.

Python exposes a system call only if the build machine's C headers declared the call. The Python
builds from conda and uv use old headers, so they lack these calls even on a recent kernel. So the
functions here call the C library through ctypes, on every Python.

The manager and the agent share this module, which needs no third-party package. Sources: the manual
pages of the three calls.
"""

import ctypes
import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

from strongroom.cluster.protocol.errors import InvalidRequest

_LIBC = ctypes.CDLL(None, use_errno=True)
_MFD_CLOEXEC = 1
# The same numbers on every architecture: the unified table since Linux 5.1.
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434


def create_memory_file(name: str) -> int:
    """Return the descriptor of a new file that exists only in memory and is closed on exec."""
    return _call_libc("memfd_create", os.fsencode(name), _MFD_CLOEXEC)


def open_pidfd(pid: int) -> int:
    """Return a close-on-exec pidfd for `pid`. Raises ProcessLookupError if `pid` is unknown."""
    return _call_libc("syscall", _PIDFD_OPEN, pid, 0)


def send_pidfd_signal(pidfd: int, number: int) -> None:
    """Send signal `number` to the process that `pidfd` refers to.

    Raises ProcessLookupError if the process has exited and been reaped.
    """
    _call_libc("syscall", _PIDFD_SEND_SIGNAL, pidfd, number, None, 0)


def require_memory_files() -> None:
    """Raise InvalidRequest unless this process can create and reopen an in-memory file.

    TLS private keys are loaded through such files (memfd), to keep them off the disk. Check this
    before using up a join token or creating a cluster, because the new certificate would be
    unusable.
    """
    consequence = "so it cannot load a TLS key without writing it to a disk"
    try:
        descriptor = create_memory_file("probe")
    except OSError as error:
        raise InvalidRequest(
            f"this process cannot call memfd_create ({error.strerror}), {consequence}; use Linux "
            "3.17 and glibc 2.27 or later, and allow the call in the seccomp profile"
        ) from None
    try:
        os.close(os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY))
    except OSError as error:
        raise InvalidRequest(
            f"this process cannot open /proc/self/fd ({error.strerror}), {consequence}; mount "
            "/proc with `mount -t proc proc /proc`"
        ) from None
    finally:
        os.close(descriptor)


def _call_libc(function: str, *arguments: int | bytes | None) -> int:
    call = getattr(_LIBC, function, None)
    if call is None:
        raise OSError(errno.ENOSYS, f"the C library has no {function}")
    # syscall(2) reads every argument as a long.
    wide = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result: int = call(*wide)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


@contextmanager
def memory_file_with(name: str, content: bytes) -> Iterator[int]:
    """Yield the file descriptor of an in-memory file (mode 0600) that contains `content`.

    The file is closed when the `with` block ends.
    """
    with os.fdopen(create_memory_file(name), "wb") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(content)
        file.flush()
        yield file.fileno()
