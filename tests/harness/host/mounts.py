"""Creates real mounts below a test's directory, and detaches them afterwards."""

import fcntl
import functools
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

import pytest

from strongroom.agent.host import linux

MEMORY_ONLY = "size=256k,nr_inodes=64,noswap,nosuid,nodev,noexec"
"""Mount options of a tmpfs that the agent accepts, without the owner and mode."""
NEEDS_ROOT = "needs root, with the right to mount a tmpfs that is never swapped"


@functools.cache
def can_mount() -> bool:
    """Return whether this process can mount a `noswap` tmpfs, by trying it.

    Being root is not enough: containers may forbid mounts, and some kernels refuse `noswap`.
    """
    mount = ["mount", "-t", "tmpfs", "-o", MEMORY_ONLY, "test", tempfile.gettempdir()]
    tried = subprocess.run(["unshare", "--mount", *mount], capture_output=True, check=False)
    return tried.returncode == 0


def require_mounting() -> None:
    """Skip the test if this process may not mount file systems. In CI, the test fails instead."""
    if not can_mount():
        pytest.skip(NEEDS_ROOT)


@contextmanager
def reachable_directory() -> Iterator[Path]:
    """Yield a directory that every uid can enter (pytest's own are closed to all but root)."""
    with tempfile.TemporaryDirectory(prefix="strongroom-test-") as name:
        directory = Path(name)
        directory.chmod(0o711)
        yield directory


@contextmanager
def unmount_afterwards(directory: Path) -> Iterator[Path]:
    """Yield `directory` and detach everything mounted under it afterwards."""
    require_mounting()
    directory.mkdir(parents=True, exist_ok=True)
    try:
        yield directory
    finally:
        for entry in reversed(linux.mount_table()):
            if Path(entry.mount_point).is_relative_to(directory.resolve()):
                with suppress(OSError):
                    linux.unmount(entry.mount_point, linux.MNT_DETACH)


def mount_filesystem(path: Path, fs_type: str, options: str) -> Path:
    """Mount a filesystem with mount(8), as an operator would."""
    path.mkdir(parents=True, exist_ok=True)
    command = ["mount", "-t", fs_type, "-o", options, "test", str(path)]
    subprocess.run(command, check=True)
    return path


def run_in_private_mounts(script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a Python script in a mount namespace of its own."""
    command = ["unshare", "--mount", "--propagation", "private", sys.executable, "-c", script]
    return subprocess.run([*command, *arguments], capture_output=True, text=True, check=False)


@contextmanager
def file_lease(path: Path) -> Iterator[BinaryIO]:
    """Yield a file with a write lease: every other `open` of it waits, by default for 45 s."""
    with path.open("rb", buffering=0) as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield file


def release_lease(file: BinaryIO) -> None:
    """Release a Linux file lease (F_SETLEASE). Raises if the kernel has already revoked it."""
    fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)


def find_value(directory: Path, value: bytes) -> set[str]:
    """Return the files below `directory` that contain `value`, including superseded copies."""
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)) for path in files if value in path.read_bytes()}
