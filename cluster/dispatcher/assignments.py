"""Computes which files a node must have, and how they differ from the files sent so far. Pure.

Whoever steals a node gets every secret that was sent to it, so a node must not choose its secrets.
Instead, the manager derives them from the records in the store:

    node n1  ->  task of `web` on n1  ->  service `web`  ->  reference  ->  secret `db-password`
                                                             target `password`   primary version 3

The result for one service is its *assignment*: the name, owner, mode and secret version of each
file. In the example, there is one file, `password`, with version 3. An assignment contains no
secret value. A manager decrypts only the versions in a node's assignments, so a node without a task
gets nothing. A service that `control.rules.delivery.delivery` refuses on a node is left out.

Begin with `assignments_of`. During a staged rollout, some tasks keep the service's earlier settings
(*spec*) or an earlier version. `view.holds` lists these tasks.

An assignment also includes the service's health check. An old health result says nothing about new
files. So a task's results are cleared when its spec or versions change, and late results for the
old files are ignored. The result of an `on-change` command is cleared too. The agent sends that
result again if it still applies.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from strongroom.cluster.control.rules.delivery.delivery import Path, find_refusals, running_tasks
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, SecretId, VersionNumber
from strongroom.cluster.store.records import services
from strongroom.cluster.store.records.deliveries import EarlierSpec
from strongroom.cluster.store.records.secrets import ConfigRecord, VersionedRecord, VersionState
from strongroom.cluster.store.view import View

_ISSUED: Final = frozenset({VersionState.PRIMARY, VersionState.ACTIVE})
"""The states in which a version may be sent to a node."""
MAX_CACHED: Final = 10_000
"""The maximum number of services whose latest assignment is cached."""


Assignments = Mapping[str, wire.ServiceAssignment]
"""A node's assignments, by service id."""


def health_assigned(health: services.Health | None) -> wire.HealthCheck | None:
    """Convert a service's health check into the form that is sent to agents."""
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
    """Return a task's new `status`, with the results from its old status, `before`.

    Reports about volumes are always copied. Results of the health check and the `on-change` command
    are copied only if the task's versions and settings are unchanged.
    """
    if before is not None:
        status = msgspec.structs.replace(status, volumes=before.volumes)
    if before is None or _mounted_versions(before) != _mounted_versions(status):
        return status
    if before.spec_number != status.spec_number:
        return status
    return msgspec.structs.replace(
        status,
        healthy=before.healthy,
        health_detail=before.health_detail,
        health_at=before.health_at,
        is_check_skipped=before.is_check_skipped,
        on_change_error=before.on_change_error,
        notice_codes=before.notice_codes,
    )


def is_about(
    report: wire.HealthReport | wire.OnChangeResult | wire.VolumeReport,
    status: services.TaskStatusRecord,
) -> bool:
    """Return whether an agent's `report` is about the secret versions in a task's `status`.

    A health report must also have the same spec number as `status`.
    """
    if isinstance(report, wire.VolumeReport):
        return True  # volumes stay when versions change
    if isinstance(report, wire.HealthReport) and report.spec_number != status.spec_number:
        return False
    return frozenset(report.mounted) == _mounted_versions(status)


def _mounted_versions(status: services.TaskStatusRecord) -> frozenset[wire.VersionKey]:
    return frozenset(wire.VersionKey(file.secret_id, file.version) for file in status.mounted)


@dataclass(frozen=True, slots=True)
class Difference:
    """What must be sent to bring a node from one set of assignments to another."""

    changed: tuple[wire.ServiceAssignment, ...]
    removed: tuple[str, ...]
    """The ids of the services that the node must remove."""

    def __bool__(self) -> bool:
        return bool(self.changed or self.removed)


def resolve(secret: VersionedRecord, wanted: VersionNumber | None) -> VersionNumber | None:
    """Return the number of the version of `secret` to deliver.

    `wanted` is a version number, or None for the primary version. Returns None if the wanted
    version cannot be delivered, for example because it is retired.
    """
    if wanted is None:
        return secret.primary.number
    for version in secret.versions:
        if version.number == wanted and version.state in _ISSUED:
            return version.number
    return None


Sources = tuple[tuple[VersionedRecord | None, VersionNumber | None], ...]
"""A (secret or config, requested version) pair for each reference of a task."""


class _Cached(NamedTuple):
    """An assignment, with everything that it was computed from."""

    assignment: wire.ServiceAssignment
    stamp: object
    earlier: EarlierSpec | None
    secret_ids: frozenset[SecretId]
    held: Mapping[SecretId, VersionNumber]
    """The earlier versions on which rollouts kept the task."""


@dataclass(slots=True)
class Assigned:
    """A cache of the latest assignment (list of files and settings) of each service.

    A service may have tasks on a thousand nodes, and nearly all these tasks get the same
    assignment. A node may have thousands of files, and a rotation changes one. So an assignment is
    computed again only if one of its inputs has changed:

    - The records of the service and its secrets and configs, for which `View.service_stamp` stands.
    - The earlier spec or versions on which rollouts keep the task. These differ between tasks, so
      they are looked up each time.

    The cache does not say which node may have a service. That is decided anew for each delivery.
    """

    _last: dict[str, _Cached] = field(default_factory=dict)

    def get(
        self, view: View, task: services.TaskRecord, service: services.ServiceRecord
    ) -> wire.ServiceAssignment:
        """Return the assignment of `task`, which belongs to `service`."""
        holds, last = view.holds, self._last.get(service.id)
        stamp, earlier = view.service_stamp(service.id), holds.spec(task)
        if (
            last is not None
            and last.stamp is stamp
            and last.earlier is earlier
            and last.held == holds.versions(task, last.secret_ids)
        ):
            return last.assignment
        references = (earlier or service).spec.references
        secret_ids = frozenset(reference.secret_id for reference in references)
        held = holds.versions(task, secret_ids)
        sources = tuple(_find_source(view, reference, held) for reference in references)
        assignment = _build_assignment(service, earlier, sources)
        if last is not None and last.assignment == assignment:
            assignment = last.assignment  # the sessions have sent that object
        if last is None and len(self._last) >= MAX_CACHED:
            self._last.clear()
        self._last[service.id] = _Cached(assignment, stamp, earlier, secret_ids, held)
        return assignment


def assignments_of(
    view: View,
    node_id: NodeId,
    assigned_before: Assigned | None = None,
    refused: Container[str] | None = None,
) -> dict[str, wire.ServiceAssignment]:
    """Return the assignment (files and settings) of each task on a node, by service id.

    `refused` holds the ids of the services that the node must not get. Code that delivers files
    must pass the result of `find_refusals`. Omit `refused` only to display the assignments, because
    fewer rules are then checked.

    `assigned_before` is a cache of assignments, which all nodes can share.

    A file is left out if its secret version no longer exists. The API normally prevents this.
    """
    cache = Assigned() if assigned_before is None else assigned_before
    assigned: dict[str, wire.ServiceAssignment] = {}
    if refused is None:
        refused = find_refusals(view, Path.REPORT, node_id)
    for task in running_tasks(view, node_id):
        if task.service_id not in refused and (service := view.services.get(task.service_id)):
            assigned[service.record.id] = cache.get(view, task, service.record)
    return assigned


def _find_source(
    view: View, reference: services.SecretReference, held: Mapping[SecretId, VersionNumber]
) -> tuple[VersionedRecord | None, VersionNumber | None]:
    """Return the secret or config that `reference` names, and the version for a task.

    That is the pinned version, if any. Otherwise it is the old version that the task keeps during a
    rollout, from `held`. If neither applies, the version is None, which means the primary.
    """
    wanted = reference.version
    if wanted is None:
        # The reference is not pinned. But a rollout may keep this task at the older version until
        # it is the task's turn.
        wanted = held.get(reference.secret_id)
    stored = view.source(reference.secret_id)
    return stored.record if stored is not None else None, wanted


def _build_assignment(
    service: services.ServiceRecord, earlier: EarlierSpec | None, sources: Sources
) -> wire.ServiceAssignment:
    spec = earlier.spec if earlier is not None else service.spec
    # A template is a config with placeholders for secrets, which the node fills in. What it inserts
    # is computed once, however many files are made from it.
    templates = {
        secret.id: secret
        for secret, _ in sources
        if isinstance(secret, ConfigRecord) and secret.template is not None
    }
    inserted = {
        str(i): _list_inserted(spec.references, sources, config) for i, config in templates.items()
    }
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
    """Yield the files that a service gets for one `reference` to a secret or config.

    `wanted` is the version to deliver, or None for the primary. It comes from a pin, or from a
    rollout that has not reached the task yet. Nothing is yielded if that version cannot be
    delivered.

    With the option `previous`, a second file holds the preceding version, but only while that
    version is still active.
    """
    if secret is None:
        return
    version = resolve(secret, wanted)
    if version is None:
        return
    yield _build_file(reference, secret, reference.target, version)
    previous = _find_previous_version(secret, version) if reference.previous else None
    if previous is not None:
        yield _build_file(reference, secret, reference.targets[-1], previous)


def _list_inserted(
    references: tuple[services.SecretReference, ...], sources: Sources, template: ConfigRecord
) -> tuple[wire.Inserted, ...]:
    """Return the secrets and configs that fill a template's placeholders, with their versions."""
    inserted: list[wire.Inserted] = []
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
            inserted.append(
                wire.Inserted(name, reference.secret_id, version, wipes, lease_s, config)
            )
    return tuple(inserted)


def _find_previous_version(secret: VersionedRecord, number: VersionNumber) -> VersionNumber | None:
    """Return the version that was primary before version `number`, if it is still active."""
    version = next(v for v in secret.versions if v.number == number)
    before = secret.before(version)
    # Another service's pin can keep a leaked version active.
    if before is None or before.state is not VersionState.ACTIVE or before.leaked:
        return None
    return before.number


def _build_file(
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
    # An unchanged assignment is usually the same object, which needs no comparison of its files.
    changed = [i for i, new in desired.items() if (old := sent.get(i)) is not new and old != new]
    removed = sent.keys() - desired.keys()
    return Difference(tuple(desired[i] for i in sorted(changed)), tuple(sorted(removed)))


def versions_of(assignments: Iterable[wire.ServiceAssignment]) -> frozenset[wire.VersionKey]:
    """Return the versions that `assignments` need."""
    return frozenset[wire.VersionKey]().union(*(service.versions for service in assignments))
