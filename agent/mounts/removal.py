"""Takes single files out of a mount or a container's volume, and leaves the others as they are.

An update can fail in many ways, but a removal must not. So nothing here reads a value, renders a
template or needs free space. `agent.session.detached` decides which files go.
"""

from collections.abc import Set as AbstractSet
from contextlib import suppress

from msgspec.structs import replace

from strongroom.agent.mounts import file_sets
from strongroom.agent.mounts.mounts import ServiceMount
from strongroom.agent.session import detached
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import StorageFull


def reduce_service(mount: ServiceMount, service: wire.ServiceAssignment, *, complete: bool) -> None:
    """Publish a smaller set with only the files of `service`, which are all mounted already."""
    targets, earlier = detached.list_targets(service), load_contents(mount)
    texts = tuple(text for text in earlier.templates if text.target in targets) if earlier else ()
    manifest = file_sets.encode_manifest(replace(service, templates=texts))
    reduce_set(mount, file_sets.FileSet([], manifest, targets), complete=complete)


def reduce_set(mount: ServiceMount, file_set: file_sets.FileSet, *, complete: bool) -> None:
    """Publish a subset of the mounted files, erasing the others in place if the mount is full."""
    try:
        file_sets.write_set(mount, file_set, complete=complete)
    except StorageFull:
        mount.generations.reduce_in_place(file_set.carried, complete=complete)


def erase_detached(
    mount: ServiceMount, service: wire.ServiceAssignment
) -> dict[wire.FileSpec, str]:
    """Erase from the superseded generations the secrets that `service` no longer has.

    Returns the swapped and renamed files, which stay there for their minute, each with the newest
    generation that has it.
    """
    references = {(file.secret_id, file.target) for file in service.files}
    remaining: dict[tuple[str, str], tuple[wire.FileSpec, str]] = {}
    for name in mount.generations.list_superseded():
        earlier, held = load_contents(mount, name), set(mount.generations.held(name))
        gone = find_detached(earlier, held, service)
        mount.generations.erase(name, gone)
        if earlier is not None:
            # Without inserts: each is a file too, whose own lease is more recent.
            files = (replace(f, template=None) for f in select_present(earlier, held - gone).files)
            remaining |= {(file.secret_id, file.target): (file, name) for file in files}
    return dict(remaining[reference] for reference in remaining.keys() - references)


def find_detached(
    earlier: wire.ServiceAssignment | None, held: set[str], service: wire.ServiceAssignment
) -> set[str]:
    """Return the targets in `held` that contain a secret which `service` no longer has.

    `earlier` describes those files. Without it, as in a volume that an earlier release has filled,
    any rendered file may contain one that is gone.
    """
    if earlier is not None:
        return held - detached.list_targets(detached.select_remaining(earlier, service))
    if gone := held - detached.list_targets(service):
        gone |= held & {file.target for file in service.files if file.template is not None}
    return gone


def load_contents(mount: ServiceMount, name: str | None = None) -> wire.ServiceAssignment | None:
    """Return the manifest of a generation, by default the published one; None if it is unknown."""
    with suppress(BlockingIOError, FileNotFoundError):
        return file_sets.decode_manifest(mount.generations.manifest(name))
    return None


def select_present(
    service: wire.ServiceAssignment, held: AbstractSet[str]
) -> wire.ServiceAssignment:
    """Return a manifest without the files that were erased after it was written."""
    return replace(
        service,
        files=tuple(file for file in service.files if file.target in held),
        certificate=service.certificate and held >= set(wire.CERTIFICATE_TARGETS),
    )
