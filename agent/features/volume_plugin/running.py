"""Finds the running containers that mount a volume, by reading /proc instead of asking Docker.

Each container is represented by its main process, which the code calls its *first process*.
Normally that is pid 1 of the container's pid namespace. A container with `pid: host` or `pid:
service:NAME` has no pid namespace of its own, so the oldest process in its cgroup is used. Source:
proc_pid_status(5), cgroups(7).
"""

import signal
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from strongroom.agent.host import linux
from strongroom.agent.host.processes import read_handled, read_start_time, read_status
from strongroom.cluster.host.system_calls import open_pidfd
from strongroom.cluster.host.volume_owner import CONTAINER_ID, is_inherited

_RUNTIME: Final = ["runc:[2:INIT]"]
"""The process name of runc, the container runtime, before it executes a container's program.

This process must not be signalled. Although it has signal handlers, a signal makes it exit.
"""

Run = tuple[str, str]
"""Identifies a container from one start until it stops: (container id, `/proc/PID/root`)."""


class Container(NamedTuple):
    """A running container that was found in /proc.

    `pidfd` is a file descriptor for the container's main process. It is closed when the generator
    `Scan.containers_with` yields the next container. `handled` is a bit mask of the signals that
    the process handles.
    """

    pidfd: int
    container_id: str
    """The container's id (64 hex digits), or an empty string if its cgroup path contains no id."""
    handled: int
    mounts: tuple[linux.MountEntry, ...]
    root: Path
    """The path in /proc to the container's root directory."""

    @property
    def run(self) -> Run:
        """An identifier for the container that changes each time the container is started."""
        return self.container_id, str(self.root)

    def handles(self, number: signal.Signals) -> bool:
        """Return whether the container's main process handles the signal `number`."""
        return bool(self.handled >> (number - 1) & 1)


class _Process(NamedTuple):
    started: int
    pid: int
    container_id: str
    is_init: bool
    """Whether the process is pid 1 of a pid namespace nested inside the agent's pid namespace."""

    @property
    def directory(self) -> Path:
        return Path(f"/proc/{self.pid}")


_WithMounts = tuple[_Process, tuple[linux.MountEntry, ...]]


class Scan:
    """The machine's containers and their mounts, which are read from /proc once, on first use."""

    def containers_with(self, device: int, path: Path) -> Iterator[Container]:
        """Yield the running containers that mount all or part of a volume, oldest first.

        `device` and `path` are the device number and the mount point of the volume's tmpfs.
        """
        found: set[str] = set()
        for process, table in self._by_device.get(device, ()):
            container_id, directory = process.container_id, process.directory
            if container_id and container_id in found:
                continue  # a further pid namespace inside a container
            mounts = tuple(mount for mount in table if not is_inherited(mount.mount_point, path))
            if not any(mount.device == device for mount in mounts):
                continue
            with suppress(OSError, LookupError), linux.closing(open_pidfd(process.pid)) as pidfd:
                if read_start_time(directory) != process.started:
                    continue  # its pid was reused
                status = read_status(directory)
                handled = 0 if status["Name"] == _RUNTIME else read_handled(directory, status)
                found.add(container_id)
                yield Container(pidfd, container_id, handled, mounts, directory / "root")

    @cached_property
    def _by_device(self) -> dict[int, list[_WithMounts]]:
        users: dict[int, list[_WithMounts]] = {}
        for process in _list_first_processes():
            with suppress(OSError, LookupError):
                table = linux.mount_table(process.directory)
                for device in {mount.device for mount in table}:
                    users.setdefault(device, []).append((process, table))
        return users


def find_sharing() -> set[str]:
    """Return the ids of the containers that share a pid or IPC namespace with another one."""
    members: dict[Path, set[str]] = {}
    for process in _list_first_processes():
        with suppress(OSError):
            for kind in ("pid", "ipc"):
                namespace = (process.directory / "ns" / kind).readlink()
                members.setdefault(namespace, set()).add(process.container_id)
    return {container_id for ids in members.values() if len(ids) > 1 for container_id in ids}


def is_same_namespace(kind: str, pid: int, other_pid: int) -> bool:
    """Return whether two processes exist, and share their namespace of this kind."""
    try:
        return Path(f"/proc/{pid}/ns/{kind}").samefile(f"/proc/{other_pid}/ns/{kind}")
    except OSError:
        return False


def _list_first_processes() -> list[_Process]:
    """Return the main process of each container and pid 1 of each pid namespace, oldest first."""
    processes = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, LookupError):
            named = CONTAINER_ID.search((directory / "cgroup").read_bytes())
            container_id = named[0].decode() if named else ""
            is_init = read_status(directory)["NSpid"][1:][-1:] == ["1"]
            if container_id or is_init:
                started = read_start_time(directory)
                processes.append(_Process(started, int(directory.name), container_id, is_init))
    oldest = {process.container_id: process for process in sorted(processes, reverse=True)}
    return sorted({*oldest.values(), *(process for process in processes if process.is_init)})
