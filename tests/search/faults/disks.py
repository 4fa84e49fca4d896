"""Virtual disks for managers, which can simulate a power cut, a full disk or a read-only disk.

Each disk is an ext4 file system on a loop device. A power cut is simulated with the ioctl
FS_IOC_SHUTDOWN, without flushing the journal. Every access then fails with EIO, as on a broken
disk. After the next mount, all data that had not been synced is gone.
"""

import contextlib
import fcntl
import os
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux

FS_IOC_SHUTDOWN: Final = 0x8004587D
NO_LOG_FLUSH: Final = 2
TIMEOUT_S: Final = 90.0
"""The timeout for unmounting a disk.

It must be longer than the timeout of an agent's commands, such as health checks. Each command has
its own mount namespace, which keeps the disk busy.
"""


def enter_own_mounts() -> None:
    """Move this process into a private mount namespace. Call this before starting any thread.

    Otherwise, an unrelated process that creates a mount namespace would inherit the test's disks,
    and so prevent them from being remounted.
    """
    assert threading.active_count() == 1, "threads would stay behind among the machine's mounts"
    linux.unshare(linux.CLONE_NEWNS)
    linux.mount("none", "/", "", linux.MS_REC | linux.MS_PRIVATE)


@dataclass(slots=True)
class LoopDisk:
    """An ext4 file system in a sparse file, mounted at `mount_point`."""

    image: Path
    mount_point: Path
    size_mb: int = 700

    def create(self) -> None:
        """Create the file system and mount it."""
        with self.image.open("wb") as image:
            image.truncate(self.size_mb << 20)
        _run("mkfs.ext4", "-qF", "-E", "lazy_itable_init=1,nodiscard", str(self.image))
        self.mount_point.mkdir(parents=True, exist_ok=True)
        self.mount()

    def mount(self) -> None:
        """Mount the file system; its loop device is released when it is unmounted."""
        _run("mount", "-o", "loop", str(self.image), str(self.mount_point))

    def unmount(self) -> None:
        """Unmount the file system, and wait until no process uses it any more."""
        deadline = time.monotonic() + TIMEOUT_S
        while os.path.ismount(self.mount_point):
            done = subprocess.run(["umount", self.mount_point], capture_output=True, check=False)
            if done.returncode != 0:
                assert time.monotonic() < deadline, done.stderr.decode()
                time.sleep(0.1)
        # A service's command that is just starting may hold a copy of every mount. Until it ends,
        # mounting again would reuse the file system that was shut down.
        while self._has_device():
            assert time.monotonic() < deadline, (
                f"{self.image} is still in use by {' '.join(self._holders())}"
            )
            time.sleep(0.1)

    def _has_device(self) -> bool:
        done = subprocess.run(["losetup", "-j", self.image], capture_output=True, check=False)
        return bool(done.stdout.strip())

    def _holders(self) -> Iterator[str]:
        """Yield the pid and name of each process whose mount namespace has this disk mounted."""
        for table in Path("/proc").glob("[0-9]*/mountinfo"):
            with contextlib.suppress(OSError):
                if str(self.mount_point) in table.read_text():
                    yield f"{table.parent.name} ({(table.parent / 'comm').read_text().strip()})"

    def cut_power(self) -> None:
        """Simulate a power cut, which discards all data that was not synced to this disk.

        Every access to the disk then fails until the disk is remounted.
        """
        directory = os.open(self.mount_point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(directory, FS_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(directory)

    def fill(self) -> None:
        """Use up all free space, so that the next write fails with ENOSPC."""
        with (self.mount_point / "filler").open("wb", buffering=0) as filler:
            for size in (1 << 20, 4096):
                with contextlib.suppress(OSError):
                    while True:
                        filler.write(bytes(size))

    def free(self) -> None:
        """Free the disk space that `fill` used up."""
        (self.mount_point / "filler").unlink(missing_ok=True)

    def set_read_only(self) -> bool:
        """Make the disk read-only, as after a disk error; return whether that worked."""
        # An open writer makes an ordinary remount fail; `abort` is what an error on the disk does.
        done = subprocess.run(
            ["mount", "-o", "remount,abort,ro", self.mount_point],
            capture_output=True,
            check=False,
        )
        return done.returncode == 0

    def remount(self) -> None:
        """Unmount and mount the disk, as a reboot does; no process may still use it."""
        self.unmount()
        self.mount()


def _run(*argv: str) -> None:
    done = subprocess.run(argv, capture_output=True, check=False)
    assert done.returncode == 0, f"{' '.join(argv)}: {done.stderr.decode()}"
