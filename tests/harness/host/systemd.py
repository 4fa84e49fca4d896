"""Runs a real systemd user instance in a private mount namespace, to test unit files.

When root starts it, it applies a unit's sandbox as the system instance does. These settings are
removed from the tested copy of a unit: its user and managed directories; two settings that some
containers refuse, if a probe fails; and ProtectHome and PrivateTmp, if they would hide Python.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import pytest

from tests.harness.clusters.running import SCRIPTS, wait_until

PROGRAM: Final = Path("/usr/lib/systemd/systemd")
PROBED_SETTINGS: Final = ("ProtectKernelLogs=yes", "ProtectKernelTunables=yes")
_REMOVED_SETTINGS: Final = ("User=", "StateDirectory", "RuntimeDirectory", "Condition")
_CGROUPS: Final = Path("/sys/fs/cgroup")
_ENTER: Final = """
for tree in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
    if [ -e "$tree/cgroup.procs" ]; then
        mkdir -p "$tree/$2" && echo $$ >"$tree/$2/cgroup.procs"
    fi
done
exec unshare --mount --cgroup sh -c "$1" "$0"
"""
_START: Final = """
set -e
if [ -e /sys/fs/cgroup/cgroup.procs ]; then
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
else
    mount -t tmpfs -o mode=0755 tmpfs /sys/fs/cgroup
    mkdir /sys/fs/cgroup/systemd /sys/fs/cgroup/unified
    mount -t cgroup -o none,name=systemd systemd /sys/fs/cgroup/systemd
    mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified || rmdir /sys/fs/cgroup/unified
fi
mount --bind "$XDG_RUNTIME_DIR" "$XDG_RUNTIME_DIR"
mount --make-shared "$XDG_RUNTIME_DIR"
mkdir -p /run/systemd && mount -t tmpfs tmpfs /run/systemd && mkdir -p /run/systemd/system
ln -s "$XDG_RUNTIME_DIR/systemd/inaccessible" /run/systemd/inaccessible
exec "$0" --user --log-target=console
"""
"""The script that starts systemd in a private cgroup subtree.

Otherwise systemd would move a container engine's processes out of their cgroups. The runtime
directory is a shared mount, like /run, because a child of systemd mounts credentials there. The
symlink is needed because systemd creates `inaccessible` there but looks for it in /run/systemd.
"""


@dataclass
class UserSystemd:
    """A running systemd user instance, whose units see the mount namespace of `pid`."""

    base: Path
    pid: int
    variables: dict[str, str] = field(default_factory=dict)
    """Extra environment variables for systemd and for the commands that tests run."""

    def install(self, unit: Path, replacing: Mapping[str, str], writable: Path) -> None:
        """Install a copy of a unit file, with its paths and sandbox adapted to the test."""
        lines = [
            line for line in unit.read_text().splitlines() if not line.startswith(_REMOVED_SETTINGS)
        ]
        lines = [line for line in lines if line not in PROBED_SETTINGS or self._allows(line)]
        if _is_python_under("/root", "/home", "/run/user"):
            lines = [line for line in lines if not line.startswith("ProtectHome=")]
        if _is_python_under("/tmp", "/var/tmp"):
            lines = [line for line in lines if not line.startswith("PrivateTmp=")]
        text = "\n".join(lines).replace("/opt/strongroom/bin/", f"{SCRIPTS}/")
        for old, new in replacing.items():
            text = text.replace(old, new)
        if "ProtectSystem=" in text:
            text = text.replace("[Service]\n", f"[Service]\nReadWritePaths={writable}\n")
        (self.base / "config" / "systemd" / "user" / unit.name).write_text(text)
        self.ok("systemctl", "--user", "daemon-reload")

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the mount namespace of this systemd instance."""
        return subprocess.run(
            ["nsenter", f"--mount=/proc/{self.pid}/ns/mnt", *words],
            capture_output=True, text=True, check=False, timeout=120,
            env=build_environment(self.base) | self.variables,
        )  # fmt: skip

    def ok(self, *words: str) -> str:
        """Run a command that must succeed, and return what it printed."""
        done = self.run(*words)
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    def read_property(self, unit: str, name: str) -> str:
        """Return a property of a unit."""
        return self.ok("systemctl", "--user", "show", "-P", name, unit).strip()

    def _allows(self, setting: str) -> bool:
        words = ("systemd-run", "--user", "--wait", "--quiet", "--pipe", "-p", setting, "true")
        return self.run(*words).returncode == 0


def _is_python_under(*places: str) -> bool:
    """Return whether the tests' interpreter or scripts are below one of these directories."""
    programs = (Path(sys.executable).resolve(), SCRIPTS)
    return any(program.is_relative_to(place) for program in programs for place in places)


def build_environment(base: Path) -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(base),
        "XDG_RUNTIME_DIR": str(base / "run"),
        "XDG_CONFIG_HOME": str(base / "config"),
    }


@contextlib.contextmanager
def user_systemd(base: Path, variables: dict[str, str] | None = None) -> Iterator[UserSystemd]:
    """Run a systemd user instance with its files in `base`; skip the test if it cannot run."""
    if not PROGRAM.exists() or shutil.which("systemd-run") is None:
        pytest.skip("no systemd")
    variables = variables or {}
    (base / "run").mkdir(mode=0o700)
    (base / "config" / "systemd" / "user").mkdir(parents=True)
    group = f"strongroom-{base.name}"
    log = base / "systemd.log"
    with log.open("wb") as output:
        child = subprocess.Popen(
            ["sh", "-c", _ENTER, str(PROGRAM), _START, group],
            stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            env=build_environment(base) | variables,
        )  # fmt: skip
    try:
        wait_until(
            lambda: child.poll() is not None or (base / "run" / "systemd" / "private").exists(),
            "systemd is up, or has given up",
        )
        instance = UserSystemd(base, child.pid, variables)
        if child.poll() is not None or instance.run("systemctl", "--user", "show").returncode:
            pytest.skip(f"a user's systemd does not run here: {log.read_text()[-200:]}")
        yield instance
    finally:
        if child.poll() is None:
            # Its units are stopped by then: it ends itself and what is left.
            child.send_signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.wait(30)
        if child.poll() is None:
            child.kill()
            child.wait(30)
        remove_cgroups(group)


def remove_cgroups(group: str) -> None:
    """Remove the cgroup `group` and its children, except those that still have processes."""
    for tree in (_CGROUPS, _CGROUPS / "systemd", _CGROUPS / "unified"):
        found = [path for path in (tree / group).rglob("*") if path.is_dir()]
        for path in (*sorted(found, reverse=True), tree / group):
            with contextlib.suppress(OSError):
                path.rmdir()
