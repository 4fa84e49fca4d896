"""Gives simulated agents directories on one shared tmpfs, instead of a mount for each service.

Thousands of mounts would lengthen the kernel's mount table for every process. So each agent treats
plain directories as volumes that are already mounted. The safety check for mounts runs only once,
on the shared tmpfs. Everything else is the real agent's code.
"""

import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.host import linux
from strongroom.agent.mounts.file_sets import read_manifest
from strongroom.agent.mounts.mounts import ServiceMount, _Owner, _require_not_insecure
from strongroom.agent.mounts.proof import MountProof, prove
from strongroom.agent.mounts.table import MountTable, Outcome
from strongroom.agent.session.lapsed import LapsedFiles
from strongroom.cluster.pki.node_envelope import NodeKeys, SealedValue
from strongroom.cluster.protocol.wire import ServiceAssignment, VersionKey

SWEEP_EVERY_S: Final = 5.0
"""How often a simulated agent removes outdated files; a real agent does so twice a second."""
PREFIX: Final = "sr-fleet-"
"""The name prefix of the simulated agents' temporary directory. The creator's pid follows it."""
MOUNT: Final = "m"
"""The name of the mount point of the tmpfs that the simulated agents share.

It is short because the path of a Unix socket is limited to 107 bytes.
"""
_OPTIONS: Final = {"size": "4g", "nr_inodes": "4000000", "mode": "0700"}
_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC | os.O_NOFOLLOW


@contextmanager
def mount_tmpfs(path: Path) -> Iterator[MountProof]:
    """Mount a tmpfs at `path` for the duration of a `with` block.

    Yields a `MountProof`: the result of the agent's check that a mount is safe for secrets.
    """
    path.mkdir(parents=True, exist_ok=True)
    try:
        made = linux.new_tmpfs("fleet", {**_OPTIONS, "noswap": None}, linux.ATTR_CLOSED)
    except PermissionError:
        raise
    except OSError:  # before Linux 6.4
        made = linux.new_tmpfs("fleet", _OPTIONS, linux.ATTR_CLOSED)
    target = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        linux.attach_mount(made, target)
    finally:
        os.close(target)
        os.close(made)
    try:
        directory = os.open(path, _DIRECTORY_FLAGS)
        try:
            proof = _require_not_insecure(prove(directory, str(path)))
        finally:
            os.close(directory)
        yield proof
    finally:
        linux.unmount(str(path), linux.MNT_DETACH)
        path.rmdir()


def remove_abandoned(parent: Path) -> None:
    """Remove the tmpfs mounts that killed test runs left under `parent`, to free their memory."""
    for base in parent.glob(f"{PREFIX}*-*"):
        owner = base.name.removeprefix(PREFIX).partition("-")[0]
        if not owner.isdecimal() or Path(f"/proc/{owner}").exists():
            continue
        with suppress(OSError):
            linux.unmount(str(base / MOUNT), linux.MNT_DETACH)
        shutil.rmtree(base, ignore_errors=True)


class DirectoryMount(ServiceMount):
    """A directory that acts as a service's volume, on the tmpfs that simulated agents share."""

    @classmethod
    def of(cls, path: Path, service: str, proof: MountProof) -> DirectoryMount:
        """Create the directory `path` if necessary, and wrap it as the volume of `service`.

        `proof` is the result of the security check on the shared tmpfs, so the check is not
        repeated.
        """
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        directory = os.open(path, _DIRECTORY_FLAGS)
        self = cls(MountKind.GIVEN, service, path, _Owner(None, os.fstat(directory).st_gid))
        self._use_directory(directory)
        self._proof = proof
        self.generations.adopt()
        return self


class DirectoryTable(MountTable):
    """A `MountTable` that gives each service a directory on a shared tmpfs instead of a mount."""

    def __init__(self, config: AgentConfig, proof: MountProof, written: Callable[[], None]) -> None:
        """Create the mount table of one simulated agent.

        All simulated agents share one tmpfs, and `proof` shows that this tmpfs is safe for secrets.
        The callback `written` runs after the agent has written files, and before it acknowledges
        them.
        """
        super().__init__(config)
        self._fleet_proof = proof
        self._written = written
        self._sweep_at_s = 0.0
        config.mount_root.mkdir(parents=True, exist_ok=True)

    def apply(
        self,
        desired: Iterable[ServiceAssignment],
        values: Mapping[VersionKey, SealedValue],
        keys: NodeKeys,
        lapsed: LapsedFiles | None = None,
    ) -> Outcome:
        outcome = super().apply(desired, values, keys, lapsed)
        self._written()
        return outcome

    def sweep(self, now_s: float) -> None:
        if now_s >= self._sweep_at_s:
            self._sweep_at_s = now_s + SWEEP_EVERY_S
            super().sweep(now_s)

    def _new_mount(self, service: ServiceAssignment) -> ServiceMount:
        return self._open_directory(service.name)

    def _adopt_one(self, name: str, *, checks_images: bool) -> None:
        mount = self._open_directory(name)
        service = read_manifest(mount)
        if service is None:
            mount.revoke()
        else:
            self._record(service, mount)

    def _open_directory(self, name: str) -> DirectoryMount:
        return DirectoryMount.of(self._config.mount_root / name, name, self._fleet_proof)
