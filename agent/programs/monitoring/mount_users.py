"""Scans /proc once to find the processes that use each service's tmpfs.

Programs usually see the tmpfs through a bind mount in their own mount namespace. One-off jobs, such
as `exec --job`, are ignored (see `agent.host.processes`). Source: proc_pid_mountinfo(5).
"""

import os
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from strongroom.agent.host import linux
from strongroom.agent.host.processes import is_job


@dataclass(frozen=True, slots=True)
class MountUser:
    """A mount in a namespace other than the agent's, and a process that sees the mount.

    If the namespace has several processes, `process` is the one with the lowest pid.
    """

    process: Path
    mount: linux.MountEntry

    @property
    def has_files(self) -> bool:
        """Whether the agent has written the service's files to the mount."""
        return os.path.lexists(f"{self.process}/root{self.mount.mount_point}/..data")


class MountUsers:
    """A snapshot of which processes on this machine see which mounts."""

    def __init__(self) -> None:
        self._by_device = defaultdict[int, list[MountUser]](list)
        self.uids: set[int] = set()
        """The uids of the processes that run neither under `exec` nor in a container.

        These processes see the services' mounts at the same paths as the agent does.
        """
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
        """Return who sees a tmpfs from outside the agent's mount namespace.

        `device` is the device number of the tmpfs. Namespaces that merely inherited the mount from
        the host are included.
        """
        return self._by_device.get(device, [])


def _read_namespace(process: Path, kind: str) -> str:
    """Return the id of a process's namespace of type `kind`, such as "pid" or "mnt".

    If permission is denied, return a string that is unique to the process.
    """
    try:
        return str((process / "ns" / kind).readlink())
    except PermissionError:
        return str(process)
