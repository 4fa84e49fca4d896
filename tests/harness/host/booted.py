"""Machines that boot: systemd is process 1 of a container, and an ordinary user has sudo.

A machine has this machine's /usr, read-only, and a disk of its own for everything else. Its
`python3` is the tests' Python. Its network is that of a `MachineNetwork`, which reaches nothing
outside. Given a venv, the user has it in `~/strongroom-venv`, as after the README's installation.
Needs root, systemd-nspawn and sudo.
"""

import contextlib
import os
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.host.faketime import require_faketime
from tests.harness.host.machines import RUN_TIMEOUT_S, Machine, MachineNetwork
from tests.harness.host.processes import list_children
from tests.harness.host.systemd import remove_cgroups
from tests.harness.servers.etcd_cluster import require_etcd

USER: Final = "ada"
UID: Final = 1500
HOME: Final = f"/home/{USER}"
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PYTHON: Final = Path(sys.executable).resolve()
_COPYING: Final = threading.Lock()
_COPIED: Final = ("alternatives", "ld.so.cache", "os-release")
_FILES: Final = {
    "passwd": f"root:x:0:0::/root:/bin/bash\n{USER}:x:{UID}:{UID}::{HOME}:/bin/bash\n",
    "group": f"root:x:0:\n{USER}:x:{UID}:\n",
    "sudoers": f'Defaults secure_path="{_PATH}"\nALL ALL=(ALL) NOPASSWD: ALL\n',
    "pam.d/other": "".join(
        f"{kind} required pam_permit.so\n" for kind in ("auth", "account", "session")
    ),
}
_BOOT: Final = """
for tree in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
    if [ -e "$tree/cgroup.procs" ]; then
        mkdir -p "$tree/$0" && echo $$ >"$tree/$0/cgroup.procs"
    fi
done
exec setpriv --pdeathsig TERM systemd-nspawn --quiet --register=no --keep-unit --console=passive \
    --link-journal=no --resolv-conf=off --timezone=off --capability=CAP_IPC_LOCK \
    --system-call-filter='landlock_create_ruleset landlock_add_rule landlock_restrict_self' \
    "$@" --boot systemd.unit=multi-user.target systemd.mask=console-getty.service \
    systemd.show_status=no
"""
"""The boot script. It allows locked memory and Landlock, which systemd-nspawn 252 would deny."""
_WITH_CALENDAR: Final = """
import os, select, sys, time
if os.environ.pop("LD_PRELOAD", None):
    time.sleep = lambda seconds: select.select([], [], [], seconds) and None
elif any(word.endswith(("bin/strongroom", "bin/strongroom-agent")) for word in sys.orig_argv):
    os.execve(sys.executable, sys.orig_argv, os.environ | dict(
        LD_PRELOAD="/usr/local/faketime.so", FAKETIME_TIMESTAMP_FILE="/etc/calendar",
        FAKETIME_CACHE_DURATION="1", FAKETIME_DONT_FAKE_MONOTONIC="1", FAKETIME_DISABLE_SHM="1",
        FAKETIME_FORCE_MONOTONIC_FIX="0", NO_FAKE_STAT="1",
    ))
"""
"""A `sitecustomize.py` that restarts Strongroom's programs under libfaketime.

It needs no environment variable, so the units and sudo stay unchanged. It also replaces
`time.sleep`, which fails under libfaketime.
"""


class BootedMachine:
    """A systemd-nspawn container that acts as a machine; `disk` is its root directory."""

    def __init__(self, network: Machine, venv: Path | None = None) -> None:
        self.name = network.name
        self.disk = network.home / network.name
        self._network = network
        self._group = f"strongroom-{network.home.name}-{network.name}"
        self._container: subprocess.Popen[bytes] | None = None
        self._init = 0
        self.home = self.disk / HOME.lstrip("/")
        self.usr_changes = self.disk / "usr-changes"
        """A directory that, if it exists, is overlaid on /usr at the next boot."""
        self._python_changes = self.disk / "python-changes"
        self._has_python = True
        self.nspawn_flags: list[str] = []
        """Extra flags for systemd-nspawn at the next boot."""
        self.moved_s = 0.0, 0.0
        """The start and end time of the last address change, which breaks open connections."""
        self._write_system()
        self._create_home(venv)

    @property
    def address(self) -> str:
        return self._network.address

    def lease(self, address: str) -> None:
        """Give the machine a new IP address with a limited lifetime, as a DHCP client does."""
        lifetime = "valid_lft 86400 preferred_lft 86400"
        start_s = time.time()
        self._network.ok(f"ip address flush eth0; ip address add {address}/24 dev eth0 {lifetime}")
        self.moved_s = start_s, time.time()
        self._network.address = address

    def set_calendar(self, days: int) -> None:
        """Shift the date that Strongroom's programs see on this machine by `days`.

        The first call installs libfaketime, so it must come before the machine boots.
        """
        (self.disk / "etc/calendar.new").write_text(f"{days:+}d\n")
        (self.disk / "etc/calendar.new").replace(self.disk / "etc/calendar")
        settings = self.disk / "etc" / Path("/usr/bin/python3").resolve().name
        if not settings.exists():
            shutil.copy(require_faketime(), self.disk / "local/faketime.so")
            settings.mkdir()
            library = self._python_changes / "lib" / _PYTHON.name
            library.mkdir(parents=True)
            (self.disk / sys.base_prefix.lstrip("/")).mkdir(parents=True, exist_ok=True)  # to mount
            for directory in (settings, library):
                (directory / "sitecustomize.py").write_text(_WITH_CALENDAR)

    def replace_python(self, prefix: Path) -> None:
        """From the next boot on, have the Python at `prefix` in place of the tests' Python."""
        shutil.copytree(prefix, self.disk / "local/python", symlinks=True)
        self.ok("sudo chmod -R go-w /usr/local/python")
        self.ok("sudo ln -sf /usr/local/python/bin/python3 /usr/local/bin/python3")
        self._has_python = False
        if sys.base_prefix == "/usr":
            (self.usr_changes / "bin").mkdir(parents=True)
            os.mknod(self.usr_changes / "bin" / _PYTHON.name, stat.S_IFCHR)  # an overlay's deletion

    def boot(self) -> None:
        """Start systemd, and wait until it has started the enabled units."""
        words = ["nsenter", f"--target={self._network.holder.pid}", "--net", "--mount"]
        words += ["sh", "-c", _BOOT, self._group, f"--directory={self.disk}"]
        changed = f"--overlay-ro=/usr:{self.usr_changes}:/usr"
        words += [changed if self.usr_changes.exists() else "--bind-ro=/usr"]
        words += [f"--bind={self.disk}/local:/usr/local", *self.nspawn_flags]
        if self._has_python and (prefix := sys.base_prefix) != "/usr":
            copy = self._copy_python()
            changed = f"--overlay-ro={copy}:{self._python_changes}:{prefix}"
            words += [changed if self._python_changes.exists() else f"--bind-ro={copy}:{prefix}"]
        container = self._container = subprocess.Popen(words, stdin=subprocess.DEVNULL)

        def has_booted() -> bool:
            assert container.poll() is None, "systemd-nspawn has ended"
            for pid in list_children(container.pid):
                with contextlib.suppress(OSError):
                    if Path(f"/proc/{pid}/comm").read_text() == "systemd\n":
                        self._init = pid
                        state = self.run("sudo systemctl is-system-running --wait").stdout
                        return state in {b"running\n", b"degraded\n"}
            return False

        wait_until(has_booted, f"{self.name} has booted")

    def power_off(self) -> None:
        """End every process at once, and lose all that is in memory."""
        if self._container is not None:
            if self._container.poll() is None:
                os.kill(self._init or self._container.pid, signal.SIGKILL)
            self._container.wait(60)
        self._container, self._init = None, 0
        remove_cgroups(self._group)

    def reboot(self) -> None:
        self.power_off()
        self.boot()

    def words(self, command: str) -> list[str]:
        """Return the argv that runs `command` in the shell of the machine's ordinary user."""
        assert self._init, "the machine is off"
        return [
            "nsenter", f"--target={self._init}", "--all", f"--setuid={UID}", f"--setgid={UID}",
            "env", "-i", "-C", HOME, f"HOME={HOME}", f"PATH={_PATH}", "LANG=C.UTF-8",
            "bash", "-c", command,
        ]  # fmt: skip

    def run(self, command: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Run a shell command as the machine's ordinary user, and return its result."""
        return subprocess.run(
            self.words(command), input=stdin, capture_output=True, check=False,
            timeout=RUN_TIMEOUT_S,
        )  # fmt: skip

    def ok(self, command: str, stdin: bytes = b"") -> str:
        """Run a shell command, assert that it succeeds, and return its stdout."""
        done = self.run(command, stdin)
        assert done.returncode == 0, (self.name, command, done.stdout, done.stderr)
        return done.stdout.decode()

    def install_etcd(self) -> None:
        shutil.copy(require_etcd(), self.disk / "local/bin/etcd")

    def _copy_python(self) -> Path:
        """Return the network's copy of the tests' Python, which only root can change.

        Setup accepts no other, and conda's files can be written by their group.
        """
        copy = self._network.home / "python"
        with _COPYING:
            if not copy.exists():
                subprocess.run(
                    ["cp", "-a", "--no-preserve=ownership", sys.base_prefix, copy], check=True
                )
                subprocess.run(["chmod", "-R", "go-w", copy], check=True)
        return copy

    def _write_system(self) -> None:
        for name in ("etc/pam.d", "etc/systemd/system", "local/bin", "opt", "usr/lib", "var"):
            (self.disk / name).mkdir(parents=True)
        (self.disk / "root").mkdir(mode=0o700)
        for name in ("bin", "lib", "lib64", "sbin"):
            (self.disk / name).symlink_to(f"usr/{name}")
        (self.disk / "local/bin/python3").symlink_to(_PYTHON)
        shutil.copy("/etc/os-release", self.disk / "usr/lib")
        subprocess.run(["cp", "-a", *_COPIED, self.disk / "etc"], cwd="/etc", check=True)
        # With an id this is no first boot, which would enable every unit in /usr.
        own = {"machine-id": os.urandom(16).hex(), "hosts": f"127.0.0.1 localhost {self.name}"}
        for name, text in (_FILES | own).items():
            (self.disk / "etc" / name).write_text(f"{text.strip()}\n")

    def _create_home(self, venv: Path | None) -> None:
        home = self.home
        home.mkdir(mode=0o700, parents=True)
        if venv is not None:
            subprocess.run(["cp", "-a", venv, home / "strongroom-venv"], check=True)
        for script in home.glob("strongroom-venv/bin/strongroom*"):
            script.write_text(script.read_text().replace(str(venv), f"{HOME}/strongroom-venv"))
        subprocess.run(["chown", "-hR", f"{UID}:{UID}", home], check=True)


@contextlib.contextmanager
def create_bootable_network() -> Iterator[MachineNetwork]:
    """Yield an empty network for booted machines; skip the test without systemd-nspawn or sudo."""
    if not (shutil.which("systemd-nspawn") and shutil.which("sudo")):
        pytest.skip("no systemd-nspawn or no sudo; run tools/install_test_packages.sh")
    with contextlib.ExitStack() as stack:
        stack.callback(os.umask, os.umask(0o022))
        site = MachineNetwork(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sr-"))))
        stack.callback(site.close)
        yield site


@contextlib.contextmanager
def boot_machines(venv: Path, **addresses: str) -> Iterator[list[BootedMachine]]:
    """Boot and yield a machine for each name=address; `venv` comes from `install_wheel`."""
    with create_bootable_network() as site, contextlib.ExitStack() as stack:
        machines = [BootedMachine(site.add(*entry), venv) for entry in addresses.items()]
        for machine in machines:
            stack.callback(machine.power_off)
            machine.boot()
        yield machines
