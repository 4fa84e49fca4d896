"""Removes individual files from a service's tmpfs or Docker volume, leaving the other files.

Removing a secret must succeed even when an update cannot. So nothing here reads a secret value,
renders a template or needs free space. `agent.session.detached` decides which files to remove.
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
    """Reduce the files in `mount` to the ones that `service` lists, and erase the rest.

    The listed files must already exist. Pass `complete=False` if the service still needs a removed
    file. That stops its programs from starting.
    """
    targets, earlier = detached.list_targets(service), load_contents(mount)
    texts = tuple(text for text in earlier.templates if text.target in targets) if earlier else ()
    manifest = file_sets.encode_manifest(replace(service, templates=texts))
    reduce_set(mount, file_sets.FileSet([], manifest, targets), complete=complete)


def reduce_set(mount: ServiceMount, file_set: file_sets.FileSet, *, complete: bool) -> None:
    """Reduce the files in `mount` to the ones named in `file_set.carried`, and erase the rest.

    The change is atomic, unless the tmpfs is full. Then the files are erased one by one.

    Pass `complete=False` if the service still needs a removed file. That stops its programs from
    starting.
    """
    try:
        file_sets.write_set(mount, file_set, complete=complete)
    except StorageFull:
        mount.generations.reduce_in_place(file_set.carried, complete=complete)


def erase_detached(
    mount: ServiceMount, service: wire.ServiceAssignment
) -> dict[wire.FileSpec, str]:
    """Erase the secrets that were removed (detached) from `service` from its older file sets.

    After an update, the previous set of files stays for a minute. But a removed secret must go at
    once.

    An old file can stay if it was only renamed, or if another secret has taken over its name. The
    result maps each such file to the newest subdirectory that contains it.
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
    """Return the file names in `held` whose secret was detached (removed) from `service`.

    `earlier` describes the service at the time when those files were written. It is None for a
    Docker volume that an older release filled. Then it is unknown which secrets a rendered template
    contains. To be safe, removing any file then also removes all templates.
    """
    if earlier is not None:
        return held - detached.list_targets(detached.select_remaining(earlier, service))
    if gone := held - detached.list_targets(service):
        gone |= held & {file.target for file in service.files if file.template is not None}
    return gone


def load_contents(mount: ServiceMount, name: str | None = None) -> wire.ServiceAssignment | None:
    """Return the service assignment that describes the files in `mount`, or None if unreadable.

    `name` selects a subdirectory with older files instead of the current files.
    """
    with suppress(BlockingIOError, FileNotFoundError):
        return file_sets.decode_manifest(mount.generations.manifest(name))
    return None


def select_present(
    service: wire.ServiceAssignment, held: AbstractSet[str]
) -> wire.ServiceAssignment:
    """Return a copy of `service` that lists only the files whose names are in `held`."""
    return replace(
        service,
        files=tuple(file for file in service.files if file.target in held),
        certificate=service.certificate and held >= set(wire.CERTIFICATE_TARGETS),
    )
