"""Selects the mounted files that a node keeps after a restore, or after a task has moved.

After a restore, the agent lists its mounted files, and the manager decides which files the node
retains (`cluster.dispatcher.lost_files`). The agent does not store this decision, but lists its
files again in every session. For tasks that have moved, see `dispatcher.former_tasks`.

This module does no IO. Source: docs/design/internals.md#after-a-restore.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from strongroom.agent.session.lapsed import with_lapsed_inserts
from strongroom.cluster.protocol import wire


def list_files(service: wire.ServiceAssignment) -> list[wire.HeldFile]:
    """Return a mounted service's files for an Inventory message, sorted by secret."""
    return sorted(
        wire.HeldFile(
            service.service_id,
            service.name,
            f.secret_id,
            f.version,
            f.name,
            f.target,
            f.config,
            is_lapsed=f.lease_s == 0,
        )
        for f in service.files
    )


def with_retained_files(
    assigned: wire.ServiceAssignment, mounted: wire.ServiceAssignment | None
) -> wire.ServiceAssignment | None:
    """Return the assignment in `assigned`, extended by the files to retain after a restore.

    A restored backup may lack secret versions that this node has. The manager names those secrets
    in `assigned.retained`. Their files are taken from `mounted`, the service as it is on the node
    now.

    Returns None if the service is assigned only to retain its files, but has no mount here.
    """
    if assigned.spec_number == wire.FORMER_TASK:
        return assigned  # see `with_former_task_files`
    service: wire.ServiceAssignment | None = assigned
    if assigned.spec_number == wire.RETAINED:
        service = None if mounted is None else msgspec.structs.replace(mounted, files=())
    if service is None or mounted is None or assigned.fault:
        # `withheld` lacks the retained files, so they would count as detached.
        return service and msgspec.structs.replace(service, retained=(), withheld=None)
    secret_ids = set(assigned.retained)
    retained = [file for file in mounted.files if file.secret_id in secret_ids]
    targets = {file.target for file in retained}
    files = [*retained, *(file for file in service.files if file.target not in targets)]
    files = list(with_lapsed_inserts(_with_present_inserts(files)))
    return msgspec.structs.replace(
        service,
        files=tuple(sorted(files, key=lambda file: file.target)),
        # The backup may lack the policy that protects these files.
        signing=service.signing or mounted.signing,
        retained=(),
    )


def with_former_task_files(
    assigned: wire.ServiceAssignment, mounted: wire.ServiceAssignment | None
) -> wire.ServiceAssignment | None:
    """Select the files that a service may keep on this node after its task has moved away.

    A program here may still be using them. `mounted` describes the existing files, and `assigned`
    says which secret versions the manager still allows.

    Returns a copy of `assigned` with the selected files, or None if the whole mount must be
    removed.
    """
    if mounted is None or mounted.account != assigned.account:
        return None
    if assigned.signing is not None and mounted.signing is None:
        return None  # unchecked programs can read this mount
    allowed = {(entry.secret_id, entry.version): entry for entry in assigned.kept}
    files = []
    for file in mounted.files:
        sources: tuple[wire.FileSpec | wire.Inserted, ...] = (file, *(file.template or ()))
        if all(
            (s.secret_id, s.version) in allowed or s.secret_id in assigned.retained for s in sources
        ):
            inserts = file.template and tuple(
                _with_lease(insert, allowed) for insert in file.template
            )
            files.append(msgspec.structs.replace(_with_lease(file, allowed), template=inserts))
    return msgspec.structs.replace(assigned, files=tuple(files), labels=mounted.labels)


def _with_lease[Leased: (wire.FileSpec, wire.Inserted)](
    source: Leased, allowed: Mapping[tuple[str, int], wire.FormerTaskVersion]
) -> Leased:
    now = allowed.get((source.secret_id, source.version))
    if now is None:
        return source
    return msgspec.structs.replace(
        source, wipe_on_lease_loss=now.wipe_on_lease_loss, lease_s=now.lease_s
    )


def _with_present_inserts(files: Sequence[wire.FileSpec]) -> Iterable[wire.FileSpec]:
    """Yield `files`, with templates changed to use the secret versions present on this node.

    For example, after a restore the manager assigns a template that inserts version 3 of a secret.
    But the node retains version 5, which is in `files`. The template is changed to insert version
    5.
    """
    for file in files:
        if file.template:
            inserts = tuple(_find_present(insert, files) for insert in file.template)
            yield msgspec.structs.replace(file, template=inserts)
        else:
            yield file


def _find_present(insert: wire.Inserted, files: Sequence[wire.FileSpec]) -> wire.Inserted:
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
