"""Wrappers for system calls that `strongroom dev` needs and the standard library lacks.

Source: prctl(2), mount(2), umount(2).
"""

import ctypes
import os
from pathlib import Path
from typing import Final

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_MNT_DETACH: Final = 2
_UMOUNT_NOFOLLOW: Final = 8

_libc = ctypes.CDLL(None, use_errno=True)


def set_parent_death_signal(number: int) -> None:
    """Have the kernel send this process a signal when its parent ends."""
    _prctl(_PR_SET_PDEATHSIG, number)


def adopt_orphans() -> bool:
    """Make this process a subreaper, which becomes the parent of its orphaned descendants.

    Returns False if the system refuses, as older releases of qemu-user do.
    """
    try:
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    except OSError:
        return False
    return True


def _prctl(option: int, argument: int) -> None:
    if _libc.prctl(option, *map(ctypes.c_ulong, (argument, 0, 0, 0))) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "prctl")


def mount_unswappable_tmpfs(path: Path) -> bool:
    """Mount a private tmpfs that is never swapped out; return whether the kernel allowed it."""
    flags = ctypes.c_ulong(os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    options = b"mode=0700,noswap"
    return bool(_libc.mount(b"strongroom-dev", os.fsencode(path), b"tmpfs", flags, options) == 0)


def unmount(path: Path) -> None:
    """Unmount `path` lazily, even if it is in use. Errors are ignored."""
    _libc.umount2(os.fsencode(path), _MNT_DETACH | _UMOUNT_NOFOLLOW)
