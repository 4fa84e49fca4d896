"""Decides which of a service's earlier files may stay under a newer assignment (pure).

Earlier files outlast their assignment in two ways: for a minute after an update, and for as long as
an update fails. Neither may delay what an operator has taken away. A secret is *detached* if the
newer assignment neither has it, nor has another file under its name; the latter is a replacement.
Configs are not confidential, so they go only with a successful update.

Source: docs/design/mounts.md#erasing.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Final, TypeVar

from msgspec.structs import replace

from strongroom.cluster.protocol import wire

_USUAL_LEASE_S: Final = 60.0
"""The assumed length of the node's lease, used only to compare two leases."""
_Leased = TypeVar("_Leased", wire.FileSpec, wire.Inserted)


def list_targets(service: wire.ServiceAssignment) -> set[str]:
    """Return the names of all files of a service, with those of its certificate."""
    certificate = wire.CERTIFICATE_TARGETS if service.certificate else ()
    return {*certificate, *(file.target for file in service.files)}


def as_assigned(service: wire.ServiceAssignment) -> wire.ServiceAssignment:
    """Return a service with the files that it should have, also if a manager withholds them."""
    return service if service.withheld is None else replace(service, files=service.withheld)


def loses_files(earlier: wire.ServiceAssignment, newer: wire.ServiceAssignment) -> bool:
    """Return whether a file is detached, swapped or renamed, and not only rotated."""
    references = {(file.secret_id, file.target) for file in newer.files}
    return earlier.certificate > newer.certificate or any(
        (file.secret_id, file.target) not in references for file in earlier.files
    )


def find_other_secrets(earlier: wire.ServiceAssignment, secret_ids: AbstractSet[str]) -> set[str]:
    """Return the targets of the files that contain any other secret than these."""
    gone = {file.secret_id for file in earlier.files if not file.config} - secret_ids
    return {
        file.target
        for file in earlier.files
        if file.secret_id in gone or any(insert.secret_id in gone for insert in file.template or ())
    }


def select_remaining(
    earlier: wire.ServiceAssignment, newer: wire.ServiceAssignment
) -> wire.ServiceAssignment:
    """Return `earlier` without the files that contain a detached secret, with the new leases."""
    if newer.fault and newer.uid < 0 and newer.withheld is None:
        return earlier  # a manager's placeholder that does not say what is assigned
    newer = as_assigned(newer)
    secret_ids, targets = {file.secret_id for file in newer.files}, list_targets(newer)
    successors = {(file.secret_id, file.target): file for file in newer.files}
    leases = {
        file: successors.get((file.secret_id, file.target)) or _choose_lease(file, newer.files)
        for file in earlier.files
        if file.config or file.secret_id in secret_ids or file.target in targets
    }
    present = {file.secret_id for file in leases}
    # An insert has the lease of the reference that it comes from.
    by_source = {_describe_source(file): lease for file, lease in leases.items()}
    files = []
    for file, lease in leases.items():
        if all(insert.secret_id in present for insert in file.template or ()):
            inserts = file.template and tuple(
                _with_lease(insert, by_source.get(_describe_source(insert), insert))
                for insert in file.template
            )
            files.append(replace(_with_lease(file, lease), template=inserts))
    certificate = earlier.certificate and wire.KEY_TARGET in targets
    return replace(earlier, files=tuple(files), certificate=certificate)


def _choose_lease(file: wire.FileSpec, assigned: Sequence[wire.FileSpec]) -> wire.FileSpec:
    """Return the file with the shortest lease among a swapped or renamed file and its successors.

    That lease applies to the old file.
    """
    related = [f for f in assigned if f.secret_id == file.secret_id or f.target == file.target]
    leased = (candidate for candidate in (file, *related) if candidate.wipe_on_lease_loss)
    return min(leased, key=lambda candidate: candidate.lease_s or _USUAL_LEASE_S, default=file)


def _describe_source(source: wire.FileSpec | wire.Inserted) -> tuple[str, bool, float | None]:
    return source.secret_id, source.wipe_on_lease_loss, source.lease_s


def _with_lease(source: _Leased, lease: wire.FileSpec | wire.Inserted) -> _Leased:
    if _describe_source(source) == _describe_source(lease):
        return source  # templates share their equal inserts, to save memory
    return replace(source, wipe_on_lease_loss=lease.wipe_on_lease_loss, lease_s=lease.lease_s)
