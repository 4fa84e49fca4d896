"""Copies a service's files into a volume, and takes from the volume what the service has lost.

A volume's manifest says which secrets are in each file, so that a detached one can be found in the
older sets too. Every user of a container can read it, so it has none of the service's settings.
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
"""Users inside a container may differ from the files' owner."""
_NOTHING: Final = ServiceAssignment("", "", 0, 0, 0, ())
_Files = dict[str, SecretBytes]


class Copy(NamedTuple):
    """A mounted volume, with the owner and mode of its files."""

    mount: ServiceMount
    uid: int
    gid: int
    mode: int

    def update(self, source: ServiceMount, service: ServiceAssignment, *, is_first: bool) -> bool:
        """Copy the files that differ; return whether any did. Raises ClusterError or OSError.

        `is_first`: an earlier agent or a failed update may have left detached secrets behind.
        """
        earlier, held = removal.load_contents(self.mount), set(self.mount.held())
        # An unchanged file is not read, so it does not matter if a program keeps it busy.
        same = set(service.files).intersection(earlier.files if earlier else ())
        carried = held & {file.target for file in same}
        with _read(source, set(source.held()) - carried) as new:
            changed = held != carried.union(new) or not self._has(new)
            if changed or (earlier is not None and earlier.service_id != service.service_id):
                file_sets.write_set(self.mount, self._build(new, service, carried), complete=True)
        if is_first or earlier is None or detached.loses_files(earlier, service):
            removal.erase_detached(self.mount, service)
        return changed

    def reduce(self, service: ServiceAssignment | None, *, keeps_swapped: bool) -> bool:
        """Erase what `service` no longer has, and copy nothing; return whether a file went.

        `keeps_swapped`: whether a secret may stay that another has replaced under its file name.
        """
        earlier, held = removal.load_contents(self.mount), set(self.mount.held())
        if service is None or (earlier is not None and earlier.service_id != service.service_id):
            service = _NOTHING
        retained = held & detached.list_targets(service)
        retained -= removal.find_detached(earlier, held, service)
        if earlier is not None and not keeps_swapped:
            retained -= detached.find_unassigned(earlier, service)
        if retained != held:
            removal.reduce_set(self.mount, self._build({}, earlier, retained), complete=True)
            if not keeps_swapped:
                self.mount.drop_superseded()
        removal.erase_detached(self.mount, service)
        return retained != held

    def rewrite(self) -> None:
        """Write the same files again, for another owner."""
        with _read(self.mount, self.mount.held()) as files:
            file_set = self._build(files, removal.load_contents(self.mount), ())
            file_sets.write_set(self.mount, file_set, complete=True)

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


@contextmanager
def _read(mount: ServiceMount, targets: Iterable[str]) -> Iterator[_Files]:
    """Yield published files by target; they are wiped at the end of the block."""
    files: _Files = {}
    try:
        for target in targets:
            files[target] = mount.read(target)
        yield files
    finally:
        for value in files.values():
            value.wipe()
