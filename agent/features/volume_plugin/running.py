"""Finds the running containers that mount a volume, in /proc and without the engine.

A container's *first process* is number 1 of a pid namespace. With `pid: host` or
`pid: service:NAME` it has no namespace of its own, and is the oldest process of the container's
cgroup. Source: proc_pid_status(5), cgroups(7).
"""

import re
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from strongroom.agent import linux
from strongroom.agent.programs.processes import read_handled, read_start_time, read_status
from strongroom.cluster.host.system_calls import open_pidfd

_CONTAINER_ID: Final = re.compile(rb"[0-9a-f]{64}")
"""Matches a container's id in the name of its cgroup."""
_ENGINE_PLACE: Final = re.compile(r"/safe-mount[0-9]+$|/[0-9a-f]{64}/merged/")
"""Where the engine briefly mounts a volume on the machine, for `subpath` and for `docker cp`."""
_RUNTIME: Final = ["runc:[2:INIT]"]
"""The name of a container's first process until it executes the program.

That process catches signals, but then exits.
"""

Run = tuple[str, str]
"""Identifies one run of a container: its id, and its first process's root path in /proc."""


class Container(NamedTuple):
    """A running container. `pidfd` is its first process's, valid until the iteration continues."""

    pidfd: int
    container_id: str
    """64 hexadecimal digits; "" if its cgroup has no such name."""
    handled: int
    mounts: tuple[linux.MountEntry, ...]
    root: Path
    """The path in /proc to the container's root directory."""

    @property
    def run(self) -> Run:
        """The identity of this run of the container, which changes with each start."""
        return self.container_id, str(self.root)

    def handles(self, number: signal.Signals) -> bool:
        """Return whether a signal reaches the program's own code instead of ending it."""
        return bool(self.handled >> (number - 1) & 1)


class _Process(NamedTuple):
    started: int
    pid: int
    container_id: str
    is_init: bool
    """Whether it is number 1 of a pid namespace below the agent's."""

    @property
    def directory(self) -> Path:
        return Path(f"/proc/{self.pid}")


def containers_with(device: int, path: Path) -> Iterator[Container]:
    """Yield the containers that mount the volume at `path` or a part of it, oldest first."""
    found: set[str] = set()
    for process in _list_first_processes():
        container_id, directory = process.container_id, process.directory
        if container_id and container_id in found:
            continue  # a further pid namespace inside a container
        with suppress(OSError, LookupError), linux.closing(open_pidfd(process.pid)) as pidfd:
            if read_start_time(directory) != process.started:
                continue  # its pid was reused
            mounts = tuple(
                mount for mount in linux.mount_table(directory) if not _is_inherited(mount, path)
            )
            if any(mount.device == device for mount in mounts):
                status = read_status(directory)
                handled = 0 if status["Name"] == _RUNTIME else read_handled(directory, status)
                found.add(container_id)
                yield Container(pidfd, container_id, handled, mounts, directory / "root")


def find_sidecars(container_id: str) -> list[str]:
    """Return the ids of the other containers in a container's pid namespace, which end with it."""
    members: dict[Path, list[_Process]] = {}
    for process in _list_first_processes():
        with suppress(OSError):
            members.setdefault((process.directory / "ns/pid").readlink(), []).append(process)
    for owner, *others in members.values():
        if owner.is_init and owner.container_id == container_id:
            return [process.container_id for process in others]
    return []


def _is_inherited(mount: linux.MountEntry, volume: Path) -> bool:
    """Return whether a mount is only part of a bound host directory, as with `-v /:/hostfs`.

    The volume then has the name of its own directory, which is a digest.
    """
    place = mount.mount_point
    return place.endswith(f"/{volume.name}") or _ENGINE_PLACE.search(place) is not None


def _list_first_processes() -> list[_Process]:
    """Return the first process of each container and of each pid namespace, oldest first."""
    processes = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, LookupError):
            named = _CONTAINER_ID.search((directory / "cgroup").read_bytes())
            container_id = named[0].decode() if named else ""
            is_init = read_status(directory)["NSpid"][1:][-1:] == ["1"]
            if container_id or is_init:
                started = read_start_time(directory)
                processes.append(_Process(started, int(directory.name), container_id, is_init))
    oldest = {process.container_id: process for process in sorted(processes, reverse=True)}
    return sorted({*oldest.values(), *(process for process in processes if process.is_init)})
