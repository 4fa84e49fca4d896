"""Measures free disk space, and builds the error messages for a shortage."""

import errno
import shutil
from pathlib import Path
from typing import Final

MIB: Final = 1024**2


def is_disk_full(error: BaseException) -> bool:
    """Return whether a write failed because the disk or the user's quota is full."""
    return isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}


def free_bytes(directory: Path) -> int:
    """Return the free bytes available to non-root users on the file system of `directory`."""
    return shutil.disk_usage(directory).free


def format_needed(needed_bytes: int) -> str:
    """Return a size as text, rounded up to whole MiB."""
    return f"{-(-needed_bytes // MIB)} MiB"


def describe_shortage(what: str, needed_bytes: int, directory: Path) -> str:
    """Return an error message that states the needed and the free disk space in `directory`.

    `what` names the operation that needs the space.
    """
    needed, free = format_needed(needed_bytes), free_bytes(directory) // MIB
    return f"{what} needs {needed} of disk space in {directory}, and {free} MiB are free"
