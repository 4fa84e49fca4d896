"""Two disk faults: a broken write-ahead log in etcd, and a disk that disappears.

The first fault must spare all other files, so the log is temporarily moved to a disk of its own.
The manager is paused during each move, and notices only that etcd exited.

The second fault leaves an empty directory where the manager's disk was mounted.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strongroom.agent.host import linux
from tests.harness.clusters.running import Process, wait_until
from tests.harness.host.frozen import freeze_process
from tests.search.faults.cluster import FaultManager
from tests.search.faults.disks import LoopDisk
from tests.search.faults.leases import engine_responds

if TYPE_CHECKING:
    from tests.search.faults.nemesis import Nemesis

LOG_MB: Final = 480
"""The size of the disk for etcd's write-ahead log, which has up to four 64 MB segments."""
STARTS_S: Final = 30.0
ENDS_S: Final = 15.0
"""How long to wait for etcd to notice, at its next write, that its write-ahead log is broken."""
POLL_S: Final = 0.05
RUNNING: Final = 0.75
"""The probability that `break_wal` breaks the log of a running etcd, not a starting one."""


@dataclass(slots=True)
class LogDisk:
    """A loop device onto which a write-ahead log can be moved temporarily."""

    log: Path
    """The directory of the write-ahead log. etcd must not run while the log is being moved."""
    image: Path

    @property
    def disk(self) -> LoopDisk:
        """The loop device, whose mount point is the directory of the write-ahead log."""
        return LoopDisk(self.image, self.log, LOG_MB)

    @property
    def _aside(self) -> Path:
        return self.log.with_name("log-aside")

    def move_out(self) -> None:
        """Create the loop device, and move the write-ahead log onto it."""
        self.log.rename(self._aside)
        self.disk.create()
        self._copy(self._aside, self.log)
        subprocess.run(["rm", "-r", self._aside], check=True)

    def move_back(self) -> None:
        """Move the write-ahead log from the loop device back to its original disk.

        The device is remounted first, so the log has only the data that would survive a reboot.
        """
        self.disk.remount()
        self._aside.mkdir(mode=0o700)
        self._copy(self.log, self._aside)
        self.disk.unmount()
        self.log.rmdir()
        self._aside.rename(self.log)
        subprocess.run(["sync", "-f", self.log.parent], check=True)
        self.image.unlink()

    @staticmethod
    def _copy(source: Path, target: Path) -> None:
        pieces = [path for path in source.iterdir() if path.is_file()]
        subprocess.run(["cp", "-a", "--sparse=always", *pieces, target], check=True)
        for piece in filter(Path.is_file, target.iterdir()):
            with piece.open("r+b") as file:
                os.posix_fallocate(file.fileno(), 0, max(piece.stat().st_size, 1))
        subprocess.run(["sync", "-f", target], check=True)


def get_wal_directory(manager: FaultManager) -> Path:
    """Return where a manager's etcd has its write-ahead log."""
    return manager.base / "disk/data/engine/member/member/wal"


@contextlib.contextmanager
def break_wal(nemesis: Nemesis) -> Iterator[str]:
    """Make every write and fsync on one etcd member's write-ahead log fail with EIO.

    The member's other files keep working. When the fault ends, the log works again, but its
    unsynced data is lost.
    """
    struck = nemesis.choose_managers(1)[0]
    log = LogDisk(get_wal_directory(struck), struck.base / "log.img")
    with engine_stopped(struck):
        log.move_out()
    engine = _wait_for_open_log(nemesis, struck)
    if nemesis.random.random() < RUNNING:
        _wait_for_quorum(nemesis, struck)
    log.disk.cut_power()
    began = time.monotonic()
    while engine and _has_open_file(engine, log.log) and time.monotonic() < began + ENDS_S:
        time.sleep(POLL_S)
    ended = "ended" if engine and not _has_open_file(engine, log.log) else "wrote nothing"
    yield f"{struck.name}, whose engine {ended}"
    with engine_stopped(struck):
        log.move_back()


@contextlib.contextmanager
def detach_disk(nemesis: Nemesis) -> Iterator[str]:
    """Unmount a running manager's disk, and kill the manager's etcd process.

    systemd unmounts the file systems of a lost device in the same way. When the fault ends, the
    disk is mounted again and the manager is restarted.
    """
    struck = nemesis.choose_managers(1)[0]
    with engine_stopped(struck):
        struck.disk.cut_power()
        linux.unmount(str(struck.disk.mount_point), linux.MNT_DETACH)
    yield struck.name
    struck.wanted = False
    engines = struck.children() if struck.running else []
    struck.kill()
    wait_until(lambda: not any(map(_is_running, engines)), "etcd has ended", max_pause_s=POLL_S)
    begun = list(get_wal_directory(struck).glob("*.wal"))
    assert not begun, f"{struck.name}'s engine began anew where its disk had been"
    for left in struck.disk.mount_point.iterdir():
        shutil.rmtree(left)
    struck.disk.remount()
    Process.start(struck)
    struck.wanted = True


@contextlib.contextmanager
def engine_stopped(manager: FaultManager) -> Iterator[None]:
    """Pause a manager and kill its etcd; after the block, the manager restarts etcd."""
    manager.wanted = False
    pid = manager.pid if manager.running else 0
    if pid:
        freeze_process(pid)
    try:
        children = manager.children() if pid else []
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        wait_until(lambda: not any(map(_is_running, children)), "no etcd", max_pause_s=POLL_S)
        yield
    finally:
        if pid:
            os.kill(pid, signal.SIGCONT)
        manager.wanted = True


def _is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def _wait_for_open_log(nemesis: Nemesis, manager: FaultManager) -> int:
    """Wait until the etcd process of `manager` has opened its write-ahead log.

    Returns the pid of that process, or 0 after a timeout.
    """
    until = time.monotonic() + STARTS_S
    while time.monotonic() < until:
        for child in manager.children() if manager.running else []:
            if _has_open_file(child, get_wal_directory(manager)):
                return child
        nemesis.sleep(POLL_S)
    return 0


def _wait_for_quorum(nemesis: Nemesis, manager: FaultManager) -> None:
    """Wait until a manager's etcd responds to a read that needs a quorum."""
    until = time.monotonic() + STARTS_S
    while not engine_responds(manager) and time.monotonic() < until:
        nemesis.sleep(POLL_S)


def _has_open_file(pid: int, directory: Path) -> bool:
    """Return whether the process `pid` has opened any file under `directory`."""
    for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
        with contextlib.suppress(OSError):
            if descriptor.readlink().is_relative_to(directory):
                return True
    return False
