"""Copies a service's files into a Docker volume, and erases files that the service no longer has.

Each update writes a new set of files, and the previous set remains for a short time. Each set has a
manifest that says which secrets are in which file. With these manifests, the agent can erase a
secret from every set.

The manifests omit the service's settings, because every user in a container can read them.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from msgspec.structs import replace

from strongroom.agent.mounts import file_sets, removal
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.agent.session import detached
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import ServiceAssignment

DIRECTORY_MODE: Final = 0o755
"""The mode of a volume's directory: world-readable, as a container may run as any user."""
_NOTHING: Final = ServiceAssignment("", "", 0, 0, 0, ())
_Files = dict[str, SecretBytes]


class Copy(NamedTuple):
    """The copy of a service's files in one Docker volume.

    `mount` is the volume's tmpfs. The copied files get the given `uid`, `gid` and `mode`.
    """

    mount: ServiceMount
    uid: int
    gid: int
    mode: int

    def update(self, source: ServiceMount, service: ServiceAssignment) -> bool:
        """Copy changed files from the service's tmpfs `source` into the volume.

        Returns whether the volume's files changed. Raises ClusterError or OSError.
        """
        earlier, held = removal.load_contents(self.mount), set(self.mount.held())
        # An unchanged file is not read, so it does not matter if a program keeps it busy.
        same = set(service.files).intersection(earlier.files if earlier else ())
        carried = held & {file.target for file in same}
        with _read(source, set(source.held()) - carried) as new:
            changed = held != carried.union(new) or not self._has(new)
            if changed or (earlier is not None and _has_other_sources(earlier, service)):
                file_sets.write_set(self.mount, self._build(new, service, carried), complete=True)
        return changed

    def reduce(self, service: ServiceAssignment | None, swapped: frozenset[str]) -> bool:
        """Erase the volume's copies of files that `service` no longer has.

        Older sets of files in the volume are cleaned too. Returns whether the current set lost a
        file. If `service` is None, all files are erased.

        `swapped` has the ids of secrets that were just replaced by other secrets. The service's own
        tmpfs retains their files for one more minute, and so may the volume. The copies must not
        outlive the originals, because leases are enforced only on the originals.
        """
        service = service or _NOTHING
        generations, held = self.mount.generations, set(self.mount.held())
        retained = (held & detached.list_targets(service)) - self._find_lost(None, service, swapped)
        if retained != held:
            file_set = self._build({}, removal.load_contents(self.mount), retained)
            removal.reduce_set(self.mount, file_set, complete=True)
        for name in generations.list_superseded():
            generations.erase(name, self._find_lost(name, service, swapped))
        return retained != held

    def rewrite(self) -> None:
        """Write the volume's files again with the same content, to change their owner."""
        with _read(self.mount, self.mount.held()) as files:
            file_set = self._build(files, removal.load_contents(self.mount), ())
            file_sets.write_set(self.mount, file_set, complete=True)

    def _find_lost(
        self, name: str | None, service: ServiceAssignment, swapped: frozenset[str]
    ) -> set[str]:
        """Return the names of the volume's files to which `service` has lost access.

        `name` is the directory of an older set of files, or None for the current set. `swapped` has
        the ids of secrets that were just replaced by other secrets. These do not count as lost yet.
        """
        earlier, held = (
            removal.load_contents(self.mount, name),
            set(self.mount.generations.held(name)),
        )
        if earlier is not None and earlier.service_id != service.service_id:
            return held
        secret_ids = swapped.union(file.secret_id for file in service.files)
        others = detached.find_other_secrets(earlier or _NOTHING, secret_ids)
        return removal.find_detached(earlier, held, service) | (held & others)

    def _has(self, files: _Files) -> bool:
        try:
            with _read(self.mount, files) as copied:
                return copied == files
        except BlockingIOError:
            return False

    def _build(
        self, values: _Files, service: ServiceAssignment | None, carried: Collection[str]
    ) -> file_sets.FileSet:
        files = [File(name, value, self.uid, self.gid, self.mode) for name, value in values.items()]
        manifest = b""
        if service is not None and (files or carried):
            contents = replace(
                _NOTHING,
                service_id=service.service_id,
                files=service.files,
                certificate=service.certificate,
            )
            manifest = file_sets.encode_manifest(contents)
        return file_sets.FileSet(files, manifest, carried, DIRECTORY_MODE)


def _has_other_sources(earlier: ServiceAssignment, service: ServiceAssignment) -> bool:
    """Return whether a service was recreated or lost a file since a volume was written.

    `earlier` is the service according to the volume's manifest. If the result is True, the manifest
    must be rewritten, even if the files' contents are unchanged.
    """
    return earlier.service_id != service.service_id or detached.loses_files(earlier, service)


@contextmanager
def _read(mount: ServiceMount, targets: Iterable[str]) -> Iterator[_Files]:
    """Read the files `targets` from `mount`, and yield their contents keyed by file name.

    The contents are wiped from memory when the `with` block ends.
    """
    files: _Files = {}
    try:
        for target in targets:
            files[target] = mount.read(target)
        yield files
    finally:
        for value in files.values():
            value.wipe()
