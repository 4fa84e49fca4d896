"""Builds a Debian disk image on which an ordinary user with sudo has installed Strongroom.

pip takes many minutes under emulation, so the manual's installation commands run in a chroot before
the first boot. No secret exists yet at that time.
"""

import shutil
import subprocess
import sys
import uuid
from pathlib import Path

from tests.harness.documentation.how_to_pages import ROOT, read_page_commands
from tests.harness.host.booted import HOME, UID, USER
from tests.harness.servers.etcd_cluster import require_etcd
from tests.systems.year import packages

INSTALL_PACKAGE = [
    command for command in read_page_commands("install#packages") if "venv" in command
]
PYTHON = "/opt/python"
"""Where install.md puts conda-forge's Python, since Debian 12's and 13's are too old."""
TERMINAL = f"""\
[Unit]
After=systemd-user-sessions.service systemd-logind.service
[Service]
ExecStart=/sbin/agetty --autologin {USER} --local-line ttyS1 115200 dumb
Restart=always
SendSIGHUP=yes
IgnoreSIGPIPE=no
[Install]
WantedBy=multi-user.target
"""
"""A systemd unit that logs the user in on the second serial port. Debian's own unit waits for udev,
and times out on a busy host."""
SETTINGS = {
    "hostname": "box",
    "hosts": "127.0.0.1 localhost\n127.0.1.1 box",
    "resolv.conf": "",
    "fstab": (
        "/dev/vda / ext4 errors=remount-ro 0 1\n"
        "/dev/vdb none swap sw,x-systemd.device-timeout=0 0 0"
    ),
    "sudoers.d/user": f"{USER} ALL=(ALL) NOPASSWD: ALL",
    "systemd/system/terminal.service": TERMINAL,
    # Compression would hide a leak from the search.
    "systemd/coredump.conf.d/plain.conf": "[Coredump]\nCompress=no",
    "systemd/journald.conf.d/plain.conf": "[Journal]\nCompress=no",
}
NEEDLESS_UNITS = (
    "apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer",
    "e2scrub_reap.service", "serial-getty@ttyS0.service",
)  # fmt: skip


class Tree:
    """A directory on the host from which the virtual machine's disk image is built.

    It has the same `disk` and `home` paths as a running test machine, so the functions of the
    `packages` module can copy files into either.
    """

    def __init__(self, disk):
        self.disk, self.home = disk, disk / HOME.lstrip("/")


def build_image(suite, directory):
    """Build a virtual machine's disk image, kernel and initrd in `directory`."""
    archive = subprocess.check_output(["tools/setup_machine.sh", suite], cwd=ROOT, text=True)
    tree = Tree(directory / "tree")
    tree.disk.mkdir()
    run("tar", "--numeric-owner", "-C", tree.disk, "-xf", archive.strip())
    configure_system(tree.disk)
    offer_clone(tree, directory / "packages")
    as_user = ("chroot", f"--userspec={UID}:{UID}", tree.disk, "env", "-i", "-C", f"{HOME}/clone")
    path = f"PATH={PYTHON}/bin:/usr/bin"
    for command in INSTALL_PACKAGE:
        run(*as_user, f"HOME={HOME}", path, "PIP_QUIET=1", "bash", "-c", command)
    for name in ("vmlinuz", "initrd.img"):
        (file,) = tree.disk.glob(f"boot/{name}-*")
        shutil.copy(file, directory / name)
    run("mke2fs", "-qt", "ext4", "-Elazy_itable_init=0", "-d", tree.disk, directory / "disk", "2G")
    shutil.rmtree(tree.disk)


def configure_system(root):
    run("chroot", root, "useradd", "--create-home", "--shell=/bin/bash", f"--uid={UID}", USER)
    for name, text in (SETTINGS | {"machine-id": uuid.uuid4().hex}).items():
        (root / "etc" / name).parent.mkdir(exist_ok=True)
        (root / "etc" / name).write_text(f"{text}\n")
    run("sed", "-i", "s/^LOGIN_TIMEOUT.*/LOGIN_TIMEOUT 600/", root / "etc/login.defs")
    run("systemctl", "--quiet", f"--root={root}", "enable", "terminal.service")
    run("systemctl", "--quiet", f"--root={root}", "mask", *NEEDLESS_UNITS)
    run("cp", "-a", ROOT / ".tools/conda-python", f"{root}{PYTHON}")
    run("chmod", "-R", "go-w", f"{root}{PYTHON}")
    run("install", require_etcd(), root / "usr/local/bin/etcd")
    for program in Path(__file__).with_name("programs").glob("*.sh"):
        run("install", program, root / "usr/local/bin" / program.stem)


def offer_clone(tree, downloads):
    """Copy the working tree into the virtual machine's file tree. Add the packages
    of its requirements.lock, so that pip can install them there without a network.
    """
    packages.check_out(tree)
    pip = (sys.executable, "-m", "pip", "-qq", "download", "--only-binary=:all:")
    for wanted in (["--no-deps", "-r", tree.home / "clone/requirements.lock"], ["hatchling"]):
        run(*pip, "--dest", downloads, *wanted)
    packages.offer_packages(tree, downloads)


def run(*words):
    subprocess.run(words, check=True, umask=0o022)
