"""Lists the mounted files for a restored manager, and keeps those that it says to retain (pure).

The manager decides, in `cluster.dispatcher.lost_files`. The agent remembers nothing about it: the
mounts are listed again in every session. Source: docs/explanation/sessions.md#after-a-restore.
"""

from collections.abc import Iterable, Sequence

import msgspec

from strongroom.cluster.protocol.wire import (
    RETAINED,
    FileSpec,
    HeldFile,
    Inserted,
    ServiceAssignment,
)


def list_files(service: ServiceAssignment) -> list[HeldFile]:
    """Return a mounted service's files for an Inventory, those of one secret together."""
    return sorted(
        HeldFile(
            service.service_id, service.name, f.secret_id, f.version, f.name, f.target, f.config
        )
        for f in service.files
    )


def with_retained_files(
    assigned: ServiceAssignment, mounted: ServiceAssignment | None
) -> ServiceAssignment | None:
    """Return an assignment with the mounted files that it retains; None if nothing remains."""
    service: ServiceAssignment | None = assigned
    if assigned.spec_number == RETAINED:
        service = None if mounted is None else msgspec.structs.replace(mounted, files=())
    if service is None or mounted is None or assigned.fault:
        return None if service is None else msgspec.structs.replace(service, retained=())
    secret_ids = set(assigned.retained)
    retained = [file for file in mounted.files if file.secret_id in secret_ids]
    targets = {file.target for file in retained}
    files = [*retained, *(file for file in service.files if file.target not in targets)]
    return msgspec.structs.replace(
        service,
        files=tuple(sorted(_with_present_inserts(files), key=lambda file: file.target)),
        # The backup may lack the policy that protects these files.
        signing=service.signing or mounted.signing,
        retained=(),
    )


def _with_present_inserts(files: Sequence[FileSpec]) -> Iterable[FileSpec]:
    """Yield the files, with templates that insert the versions which the service has."""
    for file in files:
        if file.template:
            inserts = tuple(_find_present(one, files) for one in file.template)
            yield msgspec.structs.replace(file, template=inserts)
        else:
            yield file


def _find_present(insert: Inserted, files: Sequence[FileSpec]) -> Inserted:
    # The backup's version may be the one before the retained one.
    targets = {f"{file.target}.previous": file.secret_id for file in files}
    current = [file for file in files if targets.get(file.target) != file.secret_id]
    same = [file for file in current if file.secret_id == insert.secret_id] or [
        file
        for file in current
        if file.config == insert.config and insert.name in {file.name, file.target}
    ]
    if not same or (insert.secret_id, insert.version) in {(f.secret_id, f.version) for f in same}:
        return insert
    return msgspec.structs.replace(insert, secret_id=same[0].secret_id, version=same[0].version)
