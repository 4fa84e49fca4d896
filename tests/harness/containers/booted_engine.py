"""A bootable test machine on which systemd runs both Docker and Strongroom.

Docker's programs come from `tools/container_engine.sh`. They may be from a different Debian release
than the machine's /usr, so Docker's unit has its own /usr. The Docker daemon and its data belong to
the test machine.
"""

import contextlib
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.harness.containers.machine import ROOT
from tests.harness.host.booted import USER, BootedMachine, create_bootable_network

CONTAINER: Final = "--network none --stop-timeout 0 -v /usr:/usr:ro links"
"""The flags and image for `docker run`. The image contains only symlinks into /usr."""
_UNIT: Final = """
[Service]
Type=notify
TimeoutStartSec=0
Delegate=yes
KillMode=process
ExecStart=unshare --mount --propagation unchanged bash /etc/start-docker
"""
_START: Final = """
# systemd-nspawn mounts the controllers of cgroup v1 read-only.
while read -r _ place kind _; do
    [[ $kind != cgroup ]] || mount -o remount,bind,rw "$place"
done </proc/mounts
# Not by the unit's BindPaths, which would also hide the containers' shared mounts from the machine.
mount --make-private /usr
mount --bind /engine /usr
exec dockerd --group {user} --log-level warn --storage-driver {store} --bridge none \
    --iptables=false --ip6tables=false --ip-forward=false --exec-opt native.cgroupdriver=cgroupfs \
    --cgroup-parent /{cgroup}
"""
_CLIENT: Final = """#!/bin/sh
libraries=/engine/lib/$(uname -m)-linux-gnu
exec "$libraries"/ld-linux-*.so.? --library-path "$libraries" /engine/bin/docker "$@"
"""


def _merge_usr() -> Path:
    """Return a copy of Docker's /usr, merged with an older Debian's /bin, /sbin and /lib."""
    merged = ROOT.parent / "usr"
    if not merged.exists():
        beside = [ROOT / name for name in ("bin", "sbin", "lib", "lib64")]
        for source in (ROOT / "usr", *beside):
            if source.is_dir() and not source.is_symlink():
                subprocess.run(["cp", "-alf", source, merged], check=True)
    return merged


def _copy_images(machine: BootedMachine) -> None:
    """Give `machine` the images and the build cache of the test's engine. Layers never change."""
    source, copy = ROOT / "var/lib/docker", machine.disk / "var/lib/docker"
    copy.mkdir(parents=True)
    subprocess.run(["cp", "-a", source / "image", copy], check=True)
    subprocess.run(["cp", "-a", "--link", source / "overlay2", copy], check=True)


def find_retries(machine: BootedMachine, *commands: str) -> list[str]:
    """Run `commands` on `machine`, and return the "retrying in" lines that Docker logs meanwhile.
    Docker logs such a line when it cannot reach a volume plugin.
    """
    read_log = "sudo journalctl --sync && sudo journalctl -u docker -o cat"
    before = machine.ok(read_log)
    for command in commands:
        machine.ok(command)
    return re.findall(".*retrying in.*", machine.ok(read_log).removeprefix(before))


@contextlib.contextmanager
def boot_docker_machine(venv: Path, *, has_images: bool = False) -> Iterator[BootedMachine]:
    """Boot and yield a machine that runs Docker; `venv` comes from `install_wheel`."""
    # The script removes the cgroups that are named after its engine.
    cgroup = f"strongroom-{ROOT.parent.suffix.lstrip('.')}-booted"
    with create_bootable_network() as site:
        machine = BootedMachine(site.add("m1", "10.0.0.1"), venv)
        machine.nspawn_flags = [
            f"--bind-ro={_merge_usr()}:/engine",
            "--capability=CAP_NET_ADMIN",
            "--system-call-filter=@keyring bpf",
        ]
        (machine.disk / "etc/systemd/system/docker.service").write_text(_UNIT)
        start = _START.format(user=USER, cgroup=cgroup, store="overlay2" if has_images else "vfs")
        (machine.disk / "etc/start-docker").write_text(start)
        if has_images:
            _copy_images(machine)
        (machine.disk / "etc/resolv.conf").touch()
        (machine.disk / "local/bin/docker").write_text(_CLIENT)
        (machine.disk / "local/bin/docker").chmod(0o755)
        try:
            machine.boot()
            machine.ok("sudo systemctl start docker || ! sudo journalctl -u docker")
            machine.ok("tar -C / -c bin lib lib64 | docker import - links")
            yield machine
        finally:
            machine.power_off()
