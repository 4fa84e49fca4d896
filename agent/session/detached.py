"""Decides which of a service's old files may remain after a new assignment arrives.

Old files normally remain for a minute after an update. If the update fails, they remain until it
succeeds. But a *detached* secret, which an operator has removed from the service, must disappear at
once.

A secret does not count as detached if another secret takes over its file name. Configs are not
confidential, so they are removed only by a successful update.

This module does no IO. Source: docs/design/mounts.md#erasing.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.protocol import wire

_USUAL_LEASE_S: Final = 60.0
"""The lease duration that is assumed for a file that specifies none.

It is used only to compare leases, never to expire a file.
"""


def list_targets(service: wire.ServiceAssignment) -> set[str]:
    """Return the names of all of a service's files, including its certificate files."""
    certificate = wire.CERTIFICATE_TARGETS if service.certificate else ()
    return {*certificate, *(file.target for file in service.files)}


def as_assigned(service: wire.ServiceAssignment) -> wire.ServiceAssignment:
    """Return `service` with its `files` field listing all the files that it should have.

    If the node has no room for the files, the manager lists them in the field `withheld` instead.
    """
    return service if service.withheld is None else replace(service, files=service.withheld)


def loses_files(earlier: wire.ServiceAssignment, newer: wire.ServiceAssignment) -> bool:
    """Return whether a service loses a file in the update from `earlier` to `newer`.

    Renaming a file counts as a loss, and so does switching it to another secret. A new version of
    the same secret does not.
    """
    references = {(file.secret_id, file.target) for file in newer.files}
    return earlier.certificate > newer.certificate or any(
        (file.secret_id, file.target) not in references for file in earlier.files
    )


def find_other_secrets(earlier: wire.ServiceAssignment, secret_ids: AbstractSet[str]) -> set[str]:
    """Return the names of the files in `earlier` that contain a secret not in `secret_ids`."""
    gone = {file.secret_id for file in earlier.files if not file.config} - secret_ids
    return {
        file.target
        for file in earlier.files
        if file.secret_id in gone or any(insert.secret_id in gone for insert in file.template or ())
    }


def select_remaining(
    earlier: wire.ServiceAssignment, newer: wire.ServiceAssignment
) -> wire.ServiceAssignment:
    """Return a service's old assignment, `earlier`, without the secrets that were detached.

    `newer` is the new assignment. Templates that contain a detached secret are left out too. The
    remaining files have their leases updated from `newer`.
    """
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
    """Choose the lease for an old `file` that was renamed or replaced: the shortest one applies.

    `file` is compared with its successors in `assigned`, the new files. A successor has the same
    secret or the same file name. Returns the file that has the shortest lease.
    """
    related = [f for f in assigned if f.secret_id == file.secret_id or f.target == file.target]
    leased = (candidate for candidate in (file, *related) if candidate.wipe_on_lease_loss)
    return min(leased, key=lambda candidate: candidate.lease_s or _USUAL_LEASE_S, default=file)


def _describe_source(source: wire.FileSpec | wire.Inserted) -> tuple[str, bool, float | None]:
    return source.secret_id, source.wipe_on_lease_loss, source.lease_s


def _with_lease[Leased: (wire.FileSpec, wire.Inserted)](
    source: Leased, lease: wire.FileSpec | wire.Inserted
) -> Leased:
    if _describe_source(source) == _describe_source(lease):
        return source  # templates share their equal inserts, to save memory
    return replace(source, wipe_on_lease_loss=lease.wipe_on_lease_loss, lease_s=lease.lease_s)
