"""Gives each test's training lab its own directories and ports."""

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from strongroom.lab.machine.layout import Layout
from tests.harness.network.ports import reserve_port_range
from tests.harness.servers.etcd_cluster import require_etcd

REPOSITORY = Path(__file__).parents[3]
TIMEOUT_S = 300.0


@dataclass(frozen=True, slots=True)
class LabSandbox:
    """The private directory and port range in which a test runs the training lab."""

    root: Path
    port: int

    @property
    def layout(self) -> Layout:
        return Layout(REPOSITORY, self.root / "state", self.root / "run", self.port)

    @property
    def flags(self) -> str:
        """The flags that select this lab, as its suggested commands must repeat them."""
        return f"--directory {self.layout.state} --runtime {self.layout.runtime} --port {self.port}"

    def command(self, *words: str, repository: Path = REPOSITORY) -> list[str]:
        layout = self.layout
        script = str(repository / "lab" / "lab.py")
        where = ["--directory", str(layout.state), "--runtime", str(layout.runtime)]
        return [sys.executable, script, *where, "--port", str(self.port), *words]

    def run(self, *words: str, repository: Path = REPOSITORY) -> subprocess.CompletedProcess[str]:
        return run_to_completion(self.command("--once", *words, repository=repository))

    def find_leftovers(self) -> list[str]:
        """Return the mounts, processes and files that a finished lab has failed to remove."""
        layout = self.layout
        removed = (layout.runtime, layout.runtime_lock, layout.config)
        found = [str(path) for path in removed if path.exists()]
        mounts = Path("/proc/self/mountinfo").read_text().splitlines()
        found += [line for line in mounts if str(self.root) in line]
        for process in Path("/proc").iterdir():
            try:
                words = (process / "cmdline").read_bytes() if process.name.isdigit() else b""
            except OSError:
                continue
            with suppress(OSError):  # the command of a task's shop names no directory
                words += bytes((process / "cwd").readlink()) if words else b""
            if str(self.root).encode() in words:
                found.append(words.decode())
        return found


@contextmanager
def create_lab_sandbox() -> Iterator[LabSandbox]:
    """Yield a `LabSandbox` that every uid can enter, with a path short enough for unix sockets."""
    require_etcd()
    root = Path(tempfile.mkdtemp(prefix="sr-lab-"))
    root.chmod(0o711)
    yield LabSandbox(root, reserve_port_range())
    shutil.rmtree(root)


def run_to_completion(command: Sequence[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
