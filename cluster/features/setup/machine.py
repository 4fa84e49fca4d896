"""Helpers with which `strongroom setup` inspects this machine and runs system commands."""

import fcntl
import json
import os
import shlex
import shutil
import socket
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from strongroom.cluster.client.output import announcing_delay, warn
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.dev_paths import get_dev_directory
from strongroom.cluster.protocol.errors import ClusterError, Conflict, PermissionDenied, Unavailable

_WAIT_S: Final = 90.0
_SILENT_S: Final = 10.0
_CONNECT_S: Final = 5.0
_POLL_S: Final = 0.1
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The PATH for the programs that setup runs, equal to systemd's default.

The inherited PATH is not used, because it could include directories that a non-root user controls.
"""
_CONTAINER_BRIDGES: Final = ("docker", "br-", "virbr", "podman", "lxc", "lxd")


def require_systemd_and_root() -> None:
    """Raise an error with advice unless setup runs as root on a machine with systemd."""
    if get_dev_directory():
        raise Conflict("this shell belongs to `strongroom dev`; exit it, then run setup")
    if not Path("/run/systemd/system").is_dir():  # as sd_booted(3)
        raise Conflict(
            "setup needs systemd, which does not run here; see docs/how-to/install.md#by-hand, or "
            "try a temporary cluster with `strongroom dev`"
        )
    if os.geteuid() != 0:
        # With its path, because sudo does not search the caller's PATH.
        script = Path(sys.argv[0]).absolute()
        program = [sys.executable, "-m", "strongroom"] if script.suffix else [str(script)]
        raise PermissionDenied(
            f"setup needs root; run `sudo {shlex.join([*program, *sys.argv[1:]])}`, or try a "
            "temporary cluster with `strongroom dev`"
        )


@contextmanager
def only_one_setup() -> Iterator[None]:
    """Hold a file lock so that only one `strongroom setup` runs at a time.

    Child processes inherit the lock. If an earlier setup was killed, this function therefore also
    waits for that setup's remaining child processes.
    """
    lock = os.open("/run/strongroom-setup.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        os.set_inheritable(lock, True)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            warn("waiting for another setup to end")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)


def sudo_finds_commands() -> bool:
    """Return whether the PATH inherited from sudo has /usr/local/bin. On RHEL it does not."""
    return "/usr/local/bin" in os.get_exec_path()


def with_full_paths(advice: str) -> str:
    """Return `advice` with the program's full path in each sudo command, where necessary.

    The full path is needed on machines where /usr/local/bin is not on sudo's PATH.
    """
    if sudo_finds_commands():
        return advice
    return advice.replace("sudo strongroom", "sudo /usr/local/bin/strongroom")


@contextmanager
def full_paths_in_errors() -> Iterator[None]:
    """Apply `with_full_paths` to the message of any ClusterError raised in the `with` block."""
    try:
        yield
    except ClusterError as error:
        error.args = (with_full_paths(error.message),)
        error.__notes__ = [with_full_paths(note) for note in getattr(error, "__notes__", ())]
        raise


def find_program(name: str) -> Path | None:
    """Return the path of the program `name` on systemd's default PATH, or None."""
    found = shutil.which(name, path=_PATH)
    return Path(found) if found else None


@announcing_delay("a program of the system")
def run(*words: str | Path, stdin: str = "") -> str:
    """Run the command line in `words`, and return its standard output.

    If the command fails, raises Conflict with the command's error message.
    """
    done = subprocess.run(  # noqa: S603  # the system's programs, and root's installation
        words,
        input=stdin,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
        cwd="/",
        env={"PATH": _PATH, "LANG": "C.UTF-8"},
        close_fds=False,  # for the lock of `only_one_setup`
    )
    if done.returncode != 0:
        complaint = " ".join((done.stderr or done.stdout).split())
        raise Conflict(complaint or f"{words[0]} ended with status {done.returncode}")
    return done.stdout.strip()


@announcing_delay("the manager or the agent to be ready")
def wait_until(is_done: Callable[[], bool], explain: Callable[[], str]) -> None:
    """Poll until `is_done()` is true. Raises Unavailable on timeout.

    `explain()` returns the reason for the delay. The reason appears in the error, and in a warning
    if the wait is long.
    """
    clock = Clock()
    start_s, has_explained = clock.monotonic_s(), False
    while not is_done():
        waited_s = clock.monotonic_s() - start_s
        if waited_s > _WAIT_S:
            raise Unavailable(f"{explain()}; then run setup again")
        if waited_s > _SILENT_S and not has_explained:
            warn(with_full_paths(f"still waiting, because {explain()}"))
            has_explained = True
        time.sleep(_POLL_S)


def find_writable_by_others(path: Path, *, with_content: bool = False) -> Path | None:
    """Check that only root can change `path`. Return the first unsafe path found, or None.

    The check covers the parent directories and the targets of symbolic links. With `with_content`,
    it also covers everything below `path`.
    """
    content = list(path.rglob("*")) if with_content else []
    for part in (*reversed(path.parents), path, *content):
        if part.is_symlink():
            if found := find_writable_by_others(part.parent.resolve() / part.readlink()):
                return found
        elif part.exists():
            status = part.stat()
            if status.st_uid != 0 or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                return part
    return None


def require_only_root_writes(path: Path, *, with_content: bool = False) -> None:
    """Raise Conflict if a user other than root could modify or replace `path`.

    Such a user could change the code that the systemd units run.
    """
    if found := find_writable_by_others(path, with_content=with_content):
        if not (found.is_relative_to(path) or path.is_relative_to(found)):
            raise Conflict(
                f"a link leads from {path} to {found}, where users other than root can write; "
                "remove the link, or replace it with a copy"
            )
        raise Conflict(
            f"users other than root can write to {found}, and so could change what the units run; "
            f"if you trust its content, run `sudo chown root {found} && sudo chmod go-w {found}`"
        )


def require_free(address: Address, setting: str, file: Path) -> None:
    """Raise Conflict if the manager could not listen on `address`, such as on a busy port.

    `setting` and `file` say where the address is configured, for the error message.
    """
    try:
        _listen(address).close()
    except OSError:
        host = str(address).rpartition(":")[0]
        raise Conflict(
            f"the manager cannot listen on {address}; stop the program that `sudo ss -ltnp` shows "
            f'on that port, or set {setting} = "{host}:PORT" in {file}'
        ) from None


def require_reachable(host: str, listener: Address) -> None:
    """Raise Conflict unless connections to `host` arrive at this machine.

    The test briefly listens on `listener`, the address that the manager will use. It then connects
    to that port through `host`.
    """
    with _listen(listener) as server:
        server.settimeout(_CONNECT_S)
        try:
            with socket.create_connection((host, listener.port), _CONNECT_S):
                server.accept()[0].close()
        except OSError, UnicodeError:
            raise Conflict(
                f"{host} does not lead to {listener} on this machine; give this machine's address "
                "with --advertise"
            ) from None


def _listen(address: Address) -> socket.socket:
    is_ipv6 = ":" in address.host
    family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
    return socket.create_server(tuple(address), family=family, dualstack_ipv6=is_ipv6)


def is_listening(path: str) -> bool:
    """Return whether a process listens on a unix socket."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(1)
        return probe.connect_ex(path) == 0


def _can_resolve(host: str) -> bool:
    """Return whether `host` resolves to an IP address."""
    try:
        return bool(socket.getaddrinfo(host, None))
    except OSError, UnicodeError:
        return False


def find_own_host(*, allow_leased: bool) -> str:
    """Choose the address that this machine advertises to the rest of the cluster.

    An IP address is preferred, then the host name, then loopback. An address from DHCP may change
    after a reboot, so it is used only if `allow_leased` is true.
    """
    if find_program("ip"):
        routes = json.loads(run("ip", "-json", "-4", "route", "show", "default") or "[]")
        devices = json.loads(run("ip", "-json", "-4", "address", "show", "up") or "[]")
        for device in devices:
            name = device.get("ifname", "")
            if name.startswith(_CONTAINER_BRIDGES) or (routes and name != routes[0].get("dev")):
                continue
            for address in device.get("addr_info", ()):
                if address["scope"] == "global" and (allow_leased or not address.get("dynamic")):
                    return str(address["local"])
    return socket.gethostname() if _can_resolve(socket.gethostname()) else "127.0.0.1"
