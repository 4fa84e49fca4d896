"""Runs three Docker engines from Debian's `docker.io`, in namespaces joined by a bridge.

The engines share one unpacked Debian root, and have their own sockets, data and networks. They die
with this process, however it ends. This needs root, iproute2 and util-linux.
"""

import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from bench.peers.sides import CannotRun
from tests.harness.clusters.running import wait_until
from tests.harness.host.processes import list_children

ROOT_TAR: Final = Path(__file__).parents[2] / "build" / "cache" / "peers-bookworm.tar"
PROGRAMS: Final = ("nsenter", "unshare", "setpriv", "ip", "chroot")
SUBNET: Final = "10.98.0"
IMAGE: Final = "127.0.0.1:1/bench:latest"
"""The name of the image that is imported into each Docker engine.

Swarm contacts an image's registry before it starts a task. This address refuses at once, whereas a
real registry's name would cause a long wait without a network.
"""
PORT: Final = 2377

_START: Final = """
root=$1 name=$2 group=$3
mount --bind "$root" "$root"
mount -t proc proc "$root/proc"
mount --rbind /sys "$root/sys"
mount --rbind /dev "$root/dev"
mount -t tmpfs -o mode=0755,nosuid,nodev tmpfs "$root/run"
mount -t tmpfs -o mode=1777,nosuid,nodev tmpfs "$root/tmp"
echo "$name" >/proc/sys/kernel/hostname
cd "$root"
pivot_root . mnt
umount --lazy /mnt
exec env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    dockerd --host "unix:///srv/$name/docker.sock" --data-root "/srv/$name/data" \
    --exec-root "/run/docker" --pidfile /run/docker.pid --cgroup-parent "/$group" \
    --storage-driver overlay2
"""


class Engine:
    """A Docker daemon in its own namespaces, with a client for its API."""

    def __init__(self, base: Path, name: str, address: str, holder: int) -> None:
        self.name, self.address = name, address
        self._root, self._group, self._holder = base / "root", base.name, holder
        self.home = self._root / "srv" / name
        self.home.mkdir(parents=True)
        self._log = base / f"{name}.log"
        self._child: subprocess.Popen[bytes] | None = None

    @property
    def socket(self) -> Path:
        """The path of the Docker daemon's API socket."""
        return self.home / "docker.sock"

    @property
    def pid(self) -> int:
        """The Docker daemon's process id in the host's PID namespace."""
        assert self._child is not None
        (child,) = list_children(self._child.pid)
        return child

    def start(self) -> None:
        """Start the Docker daemon, and wait until its API responds."""
        self.socket.unlink(missing_ok=True)
        argv = [
            "nsenter", f"--net=/proc/{self._holder}/ns/net", "--",
            "setpriv", "--pdeathsig", "KILL",
            "unshare", "--mount", "--propagation", "private", "--ipc", "--uts", "--pid",
            "--fork", "--kill-child",
            "bash", "-euc", _START, "engine", str(self._root), self.name, self._group,
        ]  # fmt: skip
        with self._log.open("ab") as log:
            self._child = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(self._responds, f"the container engine {self.name} answers")

    def kill(self) -> None:
        """Kill the Docker daemon and its containers, as a power cut would."""
        if self._child is None:
            return
        if self._child.poll() is None:
            with contextlib.suppress(ValueError):  # it has not started its child, or it has ended
                os.kill(self.pid, signal.SIGKILL)
        try:
            self._child.wait(10)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait()

    def call_api(self, method: str, path: str, body: object = None, timeout_s: float = 60.0) -> Any:
        """Call Docker's API, and return the decoded JSON body. Raises OSError on any failure."""
        connection = _UnixConnection(self.socket, timeout_s)
        try:
            content = None if body is None else json.dumps(body).encode()
            connection.request(method, path, content, {"content-type": "application/json"})
            reply = connection.getresponse()
            received = reply.read()
        except http.client.HTTPException as error:
            raise OSError(f"{method} {path}: {error}") from None
        finally:
            connection.close()
        if reply.status >= 300:
            raise OSError(f"{method} {path}: {reply.status} {received[:300]!r}")
        return json.loads(received) if received else {}

    def run_docker(self, *words: str) -> str:
        """Run a `docker` command against this engine, and return its output."""
        argv = ["chroot", str(self._root), "docker", "-H", f"unix:///srv/{self.name}/docker.sock"]
        return subprocess.run([*argv, *words], check=True, capture_output=True, text=True).stdout

    def import_image(self, tar: Path) -> None:
        """Import the root file system in `tar` as the Docker image `IMAGE`."""
        shutil.copy(tar, self.home / "image.tar")
        self.run_docker("import", f"/srv/{self.name}/image.tar", IMAGE)

    def read_log(self) -> str:
        """Return the end of the Docker daemon's log."""
        return self._log.read_text(errors="replace")[-2_000:]

    def _responds(self) -> bool:
        assert self._child is not None
        if self._child.poll() is not None:
            raise CannotRun(f"a container engine does not start here: {self.read_log()[-300:]}")
        return bool(self.call_api("GET", "/version"))


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: Path, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        """Connect to the Docker daemon's unix socket."""
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self._path))


@contextlib.contextmanager
def start_engines() -> Iterator[list[Engine]]:
    """Yield three networked Docker engines. Raises CannotRun if a prerequisite is missing."""
    lacking = [program for program in PROGRAMS if shutil.which(program) is None]
    if lacking or os.geteuid() != 0:
        raise CannotRun(f"needs root and {', '.join(lacking or PROGRAMS)}")
    if not ROOT_TAR.exists():
        raise CannotRun("no Debian root with docker.io; install mmdebstrap, run `make bench-peers`")
    base = Path(tempfile.mkdtemp(prefix="sr-swarm-", dir="/var/tmp"))
    base.chmod(0o755)
    holders: list[subprocess.Popen[bytes]] = []
    made: list[Engine] = []
    try:
        _unpack_root(base / "root")
        holders += [_hold_namespace() for _ in range(4)]
        hub, *nets = [holder.pid for holder in holders]
        _bridge_namespaces(hub, nets)
        image = _build_image(base)
        for number, net in enumerate(nets, 1):
            engine = Engine(base, f"e{number}", f"{SUBNET}.{number}", net)
            made.append(engine)
            engine.start()
            engine.import_image(image)
        yield made
    finally:
        for engine in made:
            engine.kill()
        for holder in holders:
            holder.kill()
            holder.wait()
        _clean_up(base)


def _unpack_root(root: Path) -> None:
    root.mkdir()
    argv = ["tar", "-C", str(root), "--exclude=./dev/*", "-xf", str(ROOT_TAR)]
    subprocess.run(argv, check=True)


def _hold_namespace() -> subprocess.Popen[bytes]:
    """Start a sleeping process that holds a new network namespace open."""
    argv = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "sleep", "infinity"]
    child = subprocess.Popen(argv, stdin=subprocess.DEVNULL)
    testbed, its = Path("/proc/self/ns/net"), Path(f"/proc/{child.pid}/ns/net")
    wait_until(lambda: its.stat().st_ino != testbed.stat().st_ino, "a network namespace is there")
    return child


def _bridge_namespaces(hub: int, nets: list[int]) -> None:
    """Connect the network namespaces of the processes `nets` to a bridge in that of `hub`."""
    _run_ip(hub, "link", "add", "br0", "type", "bridge")
    _run_ip(hub, "link", "set", "br0", "up")
    for number, net in enumerate(nets, 1):
        pair = ["type", "veth", "peer", "name", "eth0", "netns", str(net)]
        _run_ip(hub, "link", "add", f"e{number}", *pair)
        _run_ip(hub, "link", "set", f"e{number}", "master", "br0", "up")
        _run_ip(net, "link", "set", "lo", "up")
        _run_ip(net, "address", "add", f"{SUBNET}.{number}/24", "dev", "eth0")
        _run_ip(net, "link", "set", "eth0", "up")
        _run_ip(net, "route", "add", "default", "via", f"{SUBNET}.254")


def _run_ip(net: int, *words: str) -> None:
    argv = ["nsenter", f"--net=/proc/{net}/ns/net", "--", "ip", *words]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    if done.returncode:
        raise CannotRun(f"ip {' '.join(words)}: {done.stderr.strip()}")


def _build_image(base: Path) -> Path:
    """Build a minimal root file system with busybox, and return the path of its tar file."""
    tar = base / "image.tar"
    with tarfile.open(tar, "w") as made:
        made.add(base / "root" / "bin" / "busybox", "bin/busybox")
        for name in ("sh", "cat", "mv", "sleep"):
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            made.addfile(link)
    return tar


def _clean_up(base: Path) -> None:
    """Remove `base` and the engines' cgroups, retrying while killed processes still use them."""
    for _ in range(20):
        for group in sorted(Path("/sys/fs/cgroup").glob(f"**/{base.name}"), reverse=True):
            for inner in sorted((*group.glob("**/"), group), reverse=True):
                with contextlib.suppress(OSError):
                    inner.rmdir()
        shutil.rmtree(base, ignore_errors=True)
        if not base.exists():
            return
        time.sleep(0.5)
