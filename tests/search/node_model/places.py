"""Tracks a service's mount or volume: paths, expected files, and whether updates are blocked."""

import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from strongroom.agent.host import linux
from tests.search.node_model.catalogue import CERTIFICATE_MODES
from tests.search.node_model.model import File, Model
from tests.search.node_model.witnesses import Inode


@dataclass
class Descriptor:
    """A file that a program holds open."""

    account: str
    fd: int
    grip: str
    target: str
    inode: Inode
    unchanged: File | None
    """The file that this descriptor must still show, with its original content.

    It becomes None once the agent might have replaced or erased that file.
    """
    is_busy: bool = False
    """Whether a program held a lease (F_SETLEASE) on the file when the agent last ran."""
    is_orphaned: bool = False
    """Whether the agent has lost track of this deleted file, and so can never empty it.

    The agent empties each file that it deletes, so that open descriptors reveal nothing. It has to
    wait if a program holds a kernel lease (F_SETLEASE) on the file. An agent that is killed while
    waiting forgets the file.
    """


@dataclass
class Place:
    service: str
    path: Path
    socket: Path
    model: Model
    second_path: Path
    """A second directory through which the service's files can be reached.

    For a volume, this is its path on the host. For a mount, it is a bind mount. That shows what a
    running program would still see after its service was removed.
    """
    volume_access: tuple[int, int, int] | None = None
    """The uid, gid and mode of all files, if this is a volume."""
    descriptors: list[Descriptor] = field(default_factory=list)
    delivered: set[tuple[str, str]] = field(default_factory=set)
    """The (service id, file name) of each file that was seen here, and has stayed assigned."""
    is_full: bool = False
    saved_leases: dict[tuple[str, str], set[float]] = field(default_factory=dict)
    """The lease durations that a restarted agent might load, by (secret name, file name).

    On a full tmpfs, the agent can fail to save a changed duration. So any duration that was in
    force since the tmpfs filled up is possible.
    """
    retry_at_s: float = 0.0
    """The deadline for the agent to retry a failed update, after the cause has been removed."""

    @property
    def is_unreadable(self) -> bool:
        """Whether a program's write lease (F_SETLEASE) prevents the agent from reading a file."""
        return any(descriptor.grip == "write-lease" for descriptor in self.descriptors)

    def is_hindered(self, now_s: float) -> bool:
        """Return whether the agent has an excuse for not updating this mount or volume.

        There are three excuses:

        - The tmpfs is full.
        - The agent cannot read a certificate file, because a program has a write lease (F_SETLEASE)
          on it. A blocked secret file is no excuse, because a manager can resend its value.
        - One of these problems has just ended, and the agent's retry is not yet due.
        """
        busy = {held.target for held in self.descriptors if held.grip == "write-lease"}
        return self.is_full or not busy.isdisjoint(CERTIFICATE_MODES) or now_s < self.retry_at_s

    def note_leases(self) -> None:
        if self.is_full:
            for reference, leases in self.model.leases.items():
                self.saved_leases.setdefault(reference, set()).update(leases)

    def adapt(self, files: Iterable[File]) -> list[File]:
        """Return `files` with the owner, group and mode that they get in this mount or volume."""
        if self.volume_access is None:
            return list(files)
        uid, gid, mode = self.volume_access
        return [replace(file, uid=uid, gid=gid, mode=mode) for file in files]

    def list_paths(self) -> list[str]:
        """Return the paths of all files in this mount or volume.

        This runs as root, so it includes directories that the test accounts cannot list. Files
        there must be checked too, because an attacker could guess their paths.
        """
        return [
            path for top in (self.path, self.second_path) if top.exists() for path in _walk(top)
        ]

    def fill(self, resource: str, spare: int) -> None:
        """Make the tmpfs almost full, by shrinking it.

        `resource` is "pages" or "inodes", and `spare` is how many of them stay free.
        """
        if self.path.is_mount():
            usage, self.is_full = os.statvfs(self.path), True
            pages = max(usage.f_blocks - usage.f_bfree + spare, 1)
            if resource == "pages":
                self.resize(pages * usage.f_frsize, usage.f_files)
            else:
                self.resize(usage.f_blocks * usage.f_frsize, usage.f_files - usage.f_ffree + spare)

    def resize(self, size_bytes: int, inodes: int) -> None:
        if self.path.is_mount():
            with linux.opened(self.path, os.O_RDONLY) as fd:
                linux.reconfigure(fd, {"size": str(size_bytes), "nr_inodes": str(inodes)})


def _walk(directory: Path | str) -> Iterator[str]:
    for entry in sorted(os.scandir(directory), key=lambda entry: entry.name, reverse=True):
        if entry.is_dir():
            yield from _walk(entry.path)
        elif entry.is_file():
            yield entry.path
