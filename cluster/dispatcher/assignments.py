"""Computes which files a node must hold, and the difference to what it was sent. Pure.

A secret version reaches a node only through a running task of a service that refers to it, and only
if no rule of `control.rules.delivery.delivery` refuses that.

This module also decides which health check the node gets, and which results count: those for the
spec and versions in the task's status. An agent reports a change of mounted versions first (Ack),
which resets the result, and repeats a result of `on-change` that still holds with another spec.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec

from strongroom.cluster.control.rules.delivery.delivery import Path, find_refusals, running_tasks
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, VersionNumber
from strongroom.cluster.store.records import services
from strongroom.cluster.store.records.deliveries import EarlierSpec
from strongroom.cluster.store.records.secrets import ConfigRecord, VersionedRecord, VersionState
from strongroom.cluster.store.view import View

_ISSUED: Final = frozenset({VersionState.PRIMARY, VersionState.ACTIVE})
MAX_CACHED: Final = 10_000
"""Services whose latest assignment is cached."""


Assignments = Mapping[str, wire.ServiceAssignment]
"""By service id."""


def health_assigned(health: services.Health | None) -> wire.HealthCheck | None:
    """Return a service's check in the form that is sent to its nodes."""
    if health is None:
        return None
    kind = "exec" if health.command else "http" if health.url else "process"
    return wire.HealthCheck(
        kind=kind,
        command=health.command,
        url=health.url,
        interval_s=health.interval_s,
        timeout_s=health.timeout_s,
        retries=health.retries,
    )


def with_health(
    status: services.TaskStatusRecord, before: services.TaskStatusRecord | None
) -> services.TaskStatusRecord:
    """Return a new status with the previous results, if they still count."""
    if before is not None:
        status = msgspec.structs.replace(status, volumes=before.volumes)
    if before is None or _versions(before) != _versions(status):
        return status
    if before.spec_number != status.spec_number:
        return status
    return msgspec.structs.replace(
        status,
        healthy=before.healthy,
        health_detail=before.health_detail,
        health_at=before.health_at,
        on_change_error=before.on_change_error,
    )


def is_about(
    report: wire.HealthReport | wire.OnChangeResult | wire.VolumeReport,
    status: services.TaskStatusRecord,
) -> bool:
    """Return whether a report is about the versions, and for health the spec, in `status`."""
    if isinstance(report, wire.VolumeReport):
        return True  # volumes stay when versions change
    if isinstance(report, wire.HealthReport) and report.spec_number != status.spec_number:
        return False
    return frozenset(report.mounted) == _versions(status)


def _versions(status: services.TaskStatusRecord) -> frozenset[wire.VersionKey]:
    return frozenset(wire.VersionKey(one.secret_id, one.version) for one in status.mounted)


@dataclass(frozen=True, slots=True)
class Difference:
    """What must be sent to bring a node from one set of assignments to another."""

    changed: tuple[wire.ServiceAssignment, ...]
    removed: tuple[str, ...]

    def __bool__(self) -> bool:
        return bool(self.changed or self.removed)


def resolve(secret: VersionedRecord, wanted: VersionNumber | None) -> VersionNumber | None:
    """Return the version number that a reference selects now, or None if it cannot be issued."""
    if wanted is None:
        return secret.primary.number
    for version in secret.versions:
        if version.number == wanted and version.state in _ISSUED:
            return version.number
    return None


Sources = tuple[tuple[VersionedRecord | None, VersionNumber | None], ...]
"""For each reference of a task: the record it refers to, and the requested version."""


@dataclass(slots=True)
class Assigned:
    """Caches the latest assignment of each service, for tasks with the same sources.

    Records are compared by identity, so only the same record objects match. The cache keeps them
    alive, so no new object can get the address of an old one.
    """

    _last: dict[
        str, tuple[services.ServiceRecord, EarlierSpec | None, Sources, wire.ServiceAssignment]
    ] = field(default_factory=dict)

    def find(
        self, service: services.ServiceRecord, earlier: EarlierSpec | None, sources: Sources
    ) -> wire.ServiceAssignment | None:
        """Return the assignment computed from exactly these records, or None."""
        last = self._last.get(service.id)
        if last is None or last[0] is not service or last[1] is not earlier:
            return None
        same = len(last[2]) == len(sources) and all(
            one[0] is other[0] and one[1] == other[1]
            for one, other in zip(last[2], sources, strict=True)
        )
        return last[3] if same else None

    def put(
        self,
        service: services.ServiceRecord,
        earlier: EarlierSpec | None,
        sources: Sources,
        assignment: wire.ServiceAssignment,
    ) -> None:
        """Cache an assignment; a full cache is cleared first."""
        if len(self._last) >= MAX_CACHED and service.id not in self._last:
            self._last.clear()
        self._last[service.id] = (service, earlier, sources, assignment)


def assignments_of(
    view: View,
    node_id: NodeId,
    assigned_before: Assigned | None = None,
    refused: Container[str] | None = None,
) -> dict[str, wire.ServiceAssignment]:
    """Return what the node must hold, by service id.

    A reference whose secret or version is gone yields no file; operations on records prevent that
    case. `assigned_before`: a cache shared with other nodes. `refused`: the result of
    `find_refusals` for the caller's path; without it the assignments are only for a report.
    """
    known = Assigned() if assigned_before is None else assigned_before
    assigned: dict[str, wire.ServiceAssignment] = {}
    if refused is None:
        refused = find_refusals(view, Path.REPORT, node_id)
    for task in running_tasks(view, node_id):
        if task.service_id not in refused and (service := view.services.get(task.service_id)):
            assigned[service.record.id] = _assignment(view, task, service.record, known)
    return assigned


def _assignment(
    view: View, task: services.TaskRecord, service: services.ServiceRecord, known: Assigned
) -> wire.ServiceAssignment:
    earlier = view.holds.spec(task)
    spec = earlier.spec if earlier is not None else service.spec
    sources = tuple(_source(view, task, reference) for reference in spec.references)
    found = known.find(service, earlier, sources)
    if found is None:
        found = _computed(service, earlier, sources)
        known.put(service, earlier, sources, found)
    return found


def _source(
    view: View, task: services.TaskRecord, reference: services.SecretReference
) -> tuple[VersionedRecord | None, VersionNumber | None]:
    wanted = reference.version
    if wanted is None:
        # An open rollout keeps the older version until it releases the primary to this task.
        wanted = view.holds.version(task, reference.secret_id)
    stored = view.source(reference.secret_id)
    return stored.record if stored is not None else None, wanted


def _computed(
    service: services.ServiceRecord, earlier: EarlierSpec | None, sources: Sources
) -> wire.ServiceAssignment:
    spec = earlier.spec if earlier is not None else service.spec
    # Computed once for each template, however many targets it has.
    templates = {
        secret.id: secret
        for secret, _ in sources
        if isinstance(secret, ConfigRecord) and secret.template is not None
    }
    inserted = {str(i): _inserted(spec.references, sources, one) for i, one in templates.items()}
    files = [
        msgspec.structs.replace(file, template=inserted[file.secret_id])
        if file.secret_id in inserted
        else file
        for reference, (secret, wanted) in zip(spec.references, sources, strict=True)
        for file in files_of(reference, secret, wanted)
    ]
    on_change = spec.on_change
    return wire.ServiceAssignment(
        service_id=service.id,
        name=service.name,
        uid=spec.uid,
        gid=spec.gid,
        spec_number=earlier.number if earlier is not None else service.spec_number,
        files=tuple(sorted(files, key=lambda file: file.target)),
        on_change_signal=on_change.signal if on_change else "",
        on_change_command=on_change.command if on_change else (),
        on_change_timeout_s=on_change.timeout_s if on_change else 10.0,
        health=health_assigned(spec.health),
        certificate=spec.certificate,
        logs=spec.logs,
        # Removing an account takes effect at once, without waiting for the rollout.
        account=spec.account if spec.account == service.spec.account else "",
        own_ids=spec.own_ids,
        labels=tuple(sorted(map("=".join, spec.labels.items()))),
    )


def files_of(
    reference: services.SecretReference,
    secret: VersionedRecord | None,
    wanted: VersionNumber | None,
) -> Iterable[wire.FileSpec]:
    """Yield the files of a reference; `wanted`: the version it is pinned to or kept at."""
    if secret is None:
        return
    version = resolve(secret, wanted)
    if version is None:
        return
    yield _file(reference, secret, reference.target, version)
    previous = _before(secret, version) if reference.previous else None
    if previous is not None:
        yield _file(reference, secret, reference.targets[-1], previous)


def _inserted(
    references: tuple[services.SecretReference, ...], sources: Sources, template: ConfigRecord
) -> tuple[wire.Inserted, ...]:
    """Return what a template inserts, in the versions that the task gets."""
    found: list[wire.Inserted] = []
    names = [(name, False) for name in template.template or ()]
    for name, config in (*names, *((name, True) for name in template.template_configs)):
        reference = services.inserted_reference(references, name, config=config)
        if reference is None:
            continue  # the node refuses the file, and names the secret
        secret, wanted = sources[references.index(reference)]
        version = resolve(secret, wanted) if secret is not None else None
        if version is not None:
            wipes = reference.on_lease_loss is services.LeaseLoss.WIPE
            lease_s = reference.lease_s
            found.append(wire.Inserted(name, reference.secret_id, version, wipes, lease_s, config))
    return tuple(found)


def _before(secret: VersionedRecord, number: VersionNumber) -> VersionNumber | None:
    """Return the version before the one in a task's file, if it is still active."""
    version = next(one for one in secret.versions if one.number == number)
    before = secret.before(version)
    return before.number if before is not None and before.state is VersionState.ACTIVE else None


def _file(
    reference: services.SecretReference,
    secret: VersionedRecord,
    target: str,
    version: VersionNumber,
) -> wire.FileSpec:
    return wire.FileSpec(
        target=target,
        secret_id=secret.id,
        name=secret.name,
        version=version,
        uid=reference.uid,
        gid=reference.gid,
        mode=reference.mode,
        wipe_on_lease_loss=reference.on_lease_loss is services.LeaseLoss.WIPE,
        lease_s=reference.lease_s,
        config=reference.config,
    )


def difference(sent: Assignments, desired: Assignments) -> Difference:
    """Return what changed from `sent` to `desired`."""
    changed = tuple(new for key, new in sorted(desired.items()) if sent.get(key) != new)
    return Difference(changed, tuple(sorted(sent.keys() - desired.keys())))


def versions_of(assignment: wire.ServiceAssignment) -> frozenset[wire.VersionKey]:
    """Return the versions that an assignment needs."""
    return frozenset([wire.VersionKey(file.secret_id, file.version) for file in assignment.files])
