"""Finds in one pass over /proc which processes use which of the agents' mounts.

`exec`, a unit's bind mount and a container engine each put a mount at another place, in a mount
namespace of their own. Namespaces of jobs are left out (`agent.programs.processes`). Source:
proc_pid_mountinfo(5).
"""

import os
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from strongroom.agent import linux
from strongroom.agent.programs.processes import is_job


@dataclass(frozen=True, slots=True)
class MountUser:
    """A mount in another namespace, with the process there that has the lowest pid."""

    process: Path
    mount: linux.MountEntry

    @property
    def has_files(self) -> bool:
        """Whether a set of files is published in the mount."""
        return os.path.lexists(f"{self.process}/root{self.mount.mount_point}/..data")


class MountUsers:
    """A snapshot of which processes on this machine see which mounts."""

    def __init__(self) -> None:
        self._by_device = defaultdict[int, list[MountUser]](list)
        self.uids: set[int] = set()
        """The uids of processes outside `exec` and containers, which see mounts at their paths."""
        own = Path("/proc/self")
        own_pids = _read_namespace(own, "pid")
        first: dict[str, Path] = {}
        ignored = {_read_namespace(own, "mnt")}
        for pid in sorted(
            int(entry.name) for entry in own.parent.iterdir() if entry.name.isdigit()
        ):
            process = own.with_name(str(pid))
            with suppress(OSError):  # it has ended
                namespace = _read_namespace(process, "mnt")
                first.setdefault(namespace, process)
                if is_job(process):
                    ignored.add(namespace)
                if _read_namespace(process, "pid") == own_pids:
                    self.uids.add(process.stat().st_uid)
        for namespace, process in first.items():
            with suppress(OSError):
                for mount in () if namespace in ignored else linux.mount_table(process):
                    self._by_device[mount.device].append(MountUser(process, mount))

    def of(self, device: int) -> list[MountUser]:
        """Return the namespaces that have a device mounted, even those that only inherited it."""
        return self._by_device.get(device, [])


def _read_namespace(process: Path, kind: str) -> str:
    """Return the id of a process's namespace, or a unique text if it cannot be read."""
    try:
        return str((process / "ns" / kind).readlink())
    except PermissionError:
        return str(process)
