"""Creates, locks and removes the private tmpfs directory of a `strongroom dev` cluster.

    bin/        links to the programs          secrets/SERVICE/   a service's files
    log/        one file for each process      shell/             shell startup files
    run/        sockets                        var/               the store, keys and contexts
    hooks/      the user's hooks

A marker file identifies such a directory. The directory is locked with `flock` while in use, and
the kernel releases the lock even after a crash. So an unlocked directory is abandoned. It is
removed when the same user next runs `strongroom dev`.
"""

import fcntl
import os
import re
import shutil
import stat
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.features.dev import kernel
from strongroom.cluster.host import memory
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.errors import Conflict

PREFIX: Final = "strongroom-dev-"
MARKER: Final = dev_paths.MARKER
_PRIVATE: Final = 0o700
_OPEN_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OCTAL_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")


def find_memory_directories() -> list[Path]:
    """Return the tmpfs directories that can safely hold a dev cluster, best first."""
    named = (os.environ.get("XDG_RUNTIME_DIR", ""), "/dev/shm", "/tmp", "/run")  # noqa: S108  # `_is_safe` checks each
    places = dict.fromkeys(Path(os.path.realpath(name)) for name in named if name.startswith("/"))
    return [place for place in places if memory.is_tmpfs(place) and _is_safe(place)]


def _is_safe(place: Path) -> bool:
    """Return whether this user can create files in `place` that no other user can replace."""
    found = place.stat()
    is_shared = found.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    return (
        stat.S_ISDIR(found.st_mode)
        and found.st_uid in {os.geteuid(), Path("/").stat().st_uid}
        and (not is_shared or bool(found.st_mode & stat.S_ISVTX))
        and os.access(place, os.W_OK | os.X_OK)
    )


def create_directory() -> Path:
    """Create a directory for a dev cluster on a tmpfs, and return its path.

    The directory stays locked until this process and its forked children have exited.
    """
    places = find_memory_directories()
    if not places:
        raise Conflict(
            "secrets must stay in memory, and neither $XDG_RUNTIME_DIR nor /dev/shm is a tmpfs "
            "that you can write to; set XDG_RUNTIME_DIR to a directory of yours on a tmpfs"
        )
    for place in places:
        remove_abandoned(place)
    directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=places[0]))
    # The lock comes before the marker: otherwise another start could find it abandoned.
    fcntl.flock(os.open(directory, _OPEN_FLAGS), fcntl.LOCK_EX)
    (directory / MARKER).touch()
    return directory


def remove_abandoned(place: Path) -> None:
    """Remove this user's directories in `place` that are left over from killed dev clusters."""
    for directory in place.glob(f"{PREFIX}*"):
        with suppress(OSError):  # in use, another user's, or removed by another start just now
            descriptor = os.open(directory, _OPEN_FLAGS)
            try:
                if _is_own(descriptor):
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    remove_directory(directory)
            finally:
                os.close(descriptor)


def _is_own(descriptor: int) -> bool:
    """Return whether the open directory was created by this user's `strongroom dev`."""
    found = os.fstat(descriptor)
    is_private = found.st_uid == os.geteuid() and stat.S_IMODE(found.st_mode) == _PRIVATE
    return is_private and os.access(MARKER, os.F_OK, dir_fd=descriptor)


def remove_directory(directory: Path) -> None:
    """Unmount everything under `directory`, then delete the directory and its contents.

    Raises OSError, and deletes nothing, if something cannot be unmounted.
    """
    if not directory.exists():
        return
    if remaining := unmount_below(directory):
        raise OSError(0, "cannot be unmounted", str(remaining[0]))
    for entry in directory.iterdir():
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        elif entry.name != MARKER:
            entry.unlink()
    # Last, so that the next start continues a removal that was interrupted.
    (directory / MARKER).unlink(missing_ok=True)
    directory.rmdir()


def unmount_below(directory: Path) -> list[Path]:
    """Unmount everything at or under `directory`, and return the mount points that remain."""
    for place in reversed(_find_mounts(directory)):
        kernel.unmount(place)
    return _find_mounts(directory)


def _find_mounts(directory: Path) -> list[Path]:
    lines = Path("/proc/self/mountinfo").read_bytes().split(b"\n")
    escaped = (line.split(b" ")[4] for line in lines if line)
    names = (_OCTAL_ESCAPE.sub(lambda code: bytes([int(code[1], 8)]), name) for name in escaped)
    places = (Path(os.fsdecode(name)) for name in names)
    return [place for place in places if place.is_relative_to(directory)]
