"""Finds programs that cannot reload a secret, and so lose access when it is rotated. Pure.

Such a program keeps using the old value after the secret's hook has revoked that value. The result
is used only for warnings, and never delays a rotation. Source: docs/design/internals.md#lockouts.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from strongroom.cluster.control.policy import Principal, hook_of, in_reach
from strongroom.cluster.control.rules.findings import about, weak
from strongroom.cluster.protocol.api.lockouts import Lockout, LockoutWarnings
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.protocol.lockouts import SHELL_FILE, describe_lockout, explain_lockout
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord, TaskRecord, inserted_reference
from strongroom.cluster.store.view import View

MAX_NAMED: Final = 10


def announce_lockouts(
    view: View, principal: Principal, secrets: Iterable[SecretRecord]
) -> LockoutWarnings:
    """Return warnings about services that would lose access if `secrets` were rotated.

    The programs of these services cannot reload the secret, and would keep using a revoked value.
    """
    found = [
        (service, lockout)
        for secret in secrets
        for service in view.services.intact(view.service_ids_with_secret(secret.id))
        if (lockout := _find_lockout(view, service.record, secret))
    ]
    visible = [entry for service, entry in found if in_reach(principal, service.record.spec.labels)]
    named = sorted(visible, key=describe_lockout)[:MAX_NAMED]
    return {"lockouts": named, "more_lockouts": len(found) - len(named)} if found else {}


def findings(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield `status` warnings about services that will lose access at the next rotation.

    Only services that `principal` may see are covered.
    """
    service_ids = frozenset(
        task.record.service_id
        for status in (stored.record for stored in view.task_statuses.intact())
        if status.fixed_programs
        or (status.volumes and any(volume.is_fixed for volume in status.volumes))
        if (task := view.tasks.get_intact(status.id))
    )
    found = [
        lockout
        for service in (stored.record for stored in view.services.intact(service_ids))
        if in_reach(principal, service.spec.labels)
        for secret in view.secrets.intact(frozenset(r.secret_id for r in service.spec.references))
        if hook_of(secret.record) and (lockout := _find_lockout(view, service, secret.record))
    ]
    for lockout in sorted(found, key=describe_lockout)[:MAX_NAMED]:
        problem, step = explain_lockout(lockout)
        yield weak(Code.LOCKOUT_EXPECTED, problem, about("service", lockout["service"]), step=step)
    if more := len(found[MAX_NAMED:]):
        yield weak(Code.LOCKOUT_EXPECTED, f"lockouts at the next rotation: {more} more")


def _find_lockout(view: View, service: ServiceRecord, secret: SecretRecord) -> Lockout | None:
    targets = set(_list_targets(view, service, secret))
    found = (
        Lockout(
            service=service.name,
            secret=secret.name,
            node=node.record.name,
            kind="environment" if program else "wrapper",
            program=program,
            certain=is_certain,
        )
        for task in view.tasks_of_service(ServiceId(service.id))
        for program, is_certain in _list_fixed(view, task.record, targets)
        if (node := view.nodes.get_intact(task.record.node_id))
    )
    return min(found, key=lambda lockout: (not lockout["certain"], lockout["node"]), default=None)


def _list_fixed(view: View, task: TaskRecord, targets: set[str]) -> Iterator[tuple[str, bool]]:
    """Yield the task's *fixed* programs: those that read their secrets only when they start.

    Only the files named in `targets` are considered. Each item is a pair of the program's name and
    whether it is certain to be fixed. An empty name stands for a container's start script.
    """
    if (status := view.task_statuses.get_intact(task.id)) is None:
        return
    for program, lacking in status.record.fixed_programs.items():
        if targets.difference(lacking):
            yield program, True
    reports = {volume.is_fixed for volume in status.record.volumes}
    if SHELL_FILE in targets and reports != {False}:
        yield "", True in reports


def _list_targets(view: View, service: ServiceRecord, secret: SecretRecord) -> Iterator[str]:
    """Yield the names of the service's files that change when `secret` is rotated.

    This includes templates that contain the secret.
    """
    references = service.spec.references
    for reference in references:
        config = view.configs.get_intact(reference.secret_id)
        names = (config.record.template or ()) if config else ()
        sources = (reference, *(inserted_reference(references, name) for name in names))
        if any(
            source and source.secret_id == secret.id and source.version is None
            for source in sources
        ):
            yield reference.target
