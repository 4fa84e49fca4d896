"""Runs the training lab from an installed wheel, as a user without access to the checkout."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.harness.host.installed import install_wheel
from tests.harness.network.ports import reserve_port_range
from tests.harness.training import tour
from tests.harness.training.lab_place import TIMEOUT_S, LabSandbox

ROOT, ORDINARY = 0, 61_234
LAB_EXTRA = ("detect-secrets", "requests", "certifi", "charset-normalizer", "urllib3")


@contextmanager
def install_lab() -> Iterator[Path]:
    """Install the wheel with its `lab` extra for all users, and yield its `bin` directory."""
    with tempfile.TemporaryDirectory(prefix="sr-wheel-") as place:
        Path(place).chmod(0o755)
        found = install_wheel(Path(place), LAB_EXTRA)
        try:
            subprocess.run([found / "python", "-c", ""], user=ORDINARY, cwd="/", check=True)
        except PermissionError, subprocess.CalledProcessError:
            pytest.skip("an ordinary account cannot run this Python")
        yield found


def list_shared_memory() -> set[Path]:
    """Return the files in /dev/shm that the unprivileged test user owns."""
    found = set()
    for entry in Path("/dev/shm").iterdir():
        with suppress(FileNotFoundError):
            if entry.lstat().st_uid == ORDINARY:
                found.add(entry)
    return found


@dataclass(frozen=True)
class Account:
    """A user account with an empty home, whose PATH has the installed wheel but no etcd."""

    uid: int
    place: LabSandbox
    programs: Path
    memory_before: set[Path] = field(default_factory=list_shared_memory)
    """The files that earlier, interrupted runs have left in /dev/shm."""
    before: tuple[str, ...] = ()
    """A command prefix for starting the lab, for example to drop privileges."""

    @property
    def home(self) -> Path:
        return self.place.root

    @property
    def _lab_command(self) -> list[str]:
        where = ["--runtime", str(self.place.layout.runtime), "--port", str(self.place.port)]
        return [*self.before, str(self.programs / "strongroom"), "lab", *where]

    def take_tour(self):
        """Run the lab's guided tour on a terminal, and skip its questions."""
        env = {"HOME": str(self.home), "PATH": str(self.home / "bin")}
        identity = {"user": self.uid, "group": self.uid}
        return tour.take_tour(self._lab_command, guess="", env=env, cwd=self.home, **identity)

    def lab(self, *words: str, typed: str = "", **env: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self._lab_command, *words],
            env={"HOME": str(self.home), "PATH": f"{self.home / 'bin'}:{self.programs}", **env},
            cwd=self.home,
            user=self.uid,
            group=self.uid,
            extra_groups=(),
            input=typed,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def find_leftovers(self) -> list[str]:
        """Return the files, mounts and processes that remain after the lab, except its logs."""
        state = self.home / ".local/state/strongroom-lab"
        files = {entry.name for entry in state.iterdir()} - {"logs", ".strongroom-lab"}
        memory = list_shared_memory() - self.memory_before
        return [*self.place.find_leftovers(), *files, *map(str, memory)]


@contextmanager
def lab_account(uid: int, programs: Path) -> Iterator[Account]:
    """Yield an account with a new home."""
    with tempfile.TemporaryDirectory(prefix="sr-lab-") as home:
        Path(home).chmod(0o711)
        os.chown(home, uid, uid)
        # The lab looks for these on the caller's PATH; the system's directories may hold an etcd.
        (Path(home) / "bin").mkdir()
        for name in ("unshare", "setpriv", "mount", "umount", "true", "sh"):
            (Path(home) / "bin" / name).symlink_to(shutil.which(name))
        yield Account(uid, LabSandbox(Path(home), reserve_port_range()), programs)
