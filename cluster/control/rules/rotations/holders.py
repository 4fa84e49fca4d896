"""Finds the *holders* of a version: the programs and nodes that are known to use it. Pure.

A file can be replaced in a moment, but a program may need minutes to restart, or keep the value in
a variable, and a node that is down gets nothing. Revoking the version would lock them out. So a
routine revocation waits for its holders. A version that may have leaked has none.

If an account has only one password, setting the new one revokes the old one, and no wait helps.
Such a rotation does not begin while anybody would be left with the old password (`lockouts`).

Source: docs/design/rotation.md#holders-of-an-old-version.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.control.rules.secrets.conditions import Holding, find_condition
from strongroom.cluster.control.rules.secrets.ownership import Ownership
from strongroom.cluster.protocol.api import rotations as api
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.protocol.wrapper_files import SHELL_FILE
from strongroom.cluster.store.records.members import Availability, NodeRecord, NodeState
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    TaskStatusRecord,
    inserted_reference,
    task_id,
)
from strongroom.cluster.store.view import View

MAX_NAMED: Final = 10
_REASONS: Final = {
    Holding.NODE_DOWN: "the node is down",
    Holding.FILES_FAILED: "its files are not replaced",
    Holding.RESTARTING: "a restart is under way",
    Holding.NOT_RESTARTED: "its restart has failed",
    Holding.ENVIRONMENT: "not restarted",
    Holding.NOT_NOTIFIED: "a program was not notified",
    Holding.MOVED: "its task has moved, but its program may still run",
    Holding.PINNED: "it pins the version",
}
_STEPS: Final = {
    Holding.NODE_DOWN: "bring the node back, or drain or remove it",
    Holding.FILES_FAILED: "let the node write the new files",
    Holding.RESTARTING: "wait for the restart",
    Holding.NOT_RESTARTED: "restart or stop the container",
    Holding.ENVIRONMENT: "restart or stop the program",
    Holding.NOT_NOTIFIED: "repair the notification, or stop the program",
    Holding.MOVED: "stop the program, or drain the node",
    Holding.PINNED: "remove the pin",
}
_STEPS_BEFORE: Final = _STEPS | {
    Holding.ENVIRONMENT: "stop the program for the rotation, or give it --restart-on-change"
}


class Holder(NamedTuple):
    """A service on a node that uses a version, and why it does not switch to a newer one."""

    service: ServiceRecord
    node: NodeRecord
    why: Holding
    programs: str = ""


def is_held(view: View, secret: SecretRecord, number: int) -> bool:
    """Return whether the revocation of the replaced version `number` must wait for a holder."""
    return any(list_holders(view, secret, number))


def list_holders(view: View, secret: SecretRecord, number: int) -> Iterator[Holder]:
    """Yield the holders for which the revocation of the replaced version `number` waits."""
    version = versions.find(secret, number)
    if version is None or versions.has_leaked(version):
        return
    for service, node, status in _list_users(view, secret):
        has_files = _may_have_files(view, secret, number, service, node)
        found = find_condition(status).find_holding(secret.id, number) if status else None
        if (has_files or found) and _is_down(view, node):
            yield Holder(service, node, Holding.NODE_DOWN)
        elif has_files:
            why = Holding.MOVED if _has_moved(view, service, node) else Holding.FILES_FAILED
            yield Holder(service, node, why)
        elif found:
            yield Holder(service, node, *found)


def list_left_behind(view: View, secret: SecretRecord) -> Iterator[Holder]:
    """Yield who would keep the primary version after a routine rotation, until a person acts."""
    primary = secret.primary
    if primary.revoked is not None or versions.has_leaked(primary):
        return
    for service, node, status in _list_users(view, secret):
        if not _may_have_files(view, secret, primary.number, service, node):
            continue
        if _is_down(view, node):
            yield Holder(service, node, Holding.NODE_DOWN)
        elif _has_moved(view, service, node):
            yield Holder(service, node, Holding.MOVED)
        elif primary.number in versions.pinned_by(secret.id, [service.spec]):
            yield Holder(service, node, Holding.PINNED)
        elif status is not None:
            targets = set(_list_targets(view, service, secret))
            yield from (Holder(service, node, *found) for found in _list_fixed(status, targets))


def list_pinning(view: View, secret: SecretRecord, number: int) -> Iterator[Holder]:
    """Yield the places in which a service's current settings pin version `number`."""
    for service, node, _status in _list_users(view, secret):
        if number in versions.pinned_by(secret.id, [service.spec]):
            yield Holder(service, node, Holding.PINNED)


def explain_wait(holders: list[Holder], principal: Principal | None) -> str:
    """Return who holds up a revocation, and what ends the wait."""
    if not holders:  # the last good version can wait for a container that has another one
        return "a container was not restarted; restart or stop the container"
    return f"it is still used by {describe_holders(holders, principal)}; {_advise(holders, _STEPS)}"


def explain_refusal(view: View, secret: SecretRecord, principal: Principal | None) -> str:
    """Return why a routine rotation of an account's only password does not begin, or ""."""
    if not (holders := list(list_left_behind(view, secret))):
        return ""
    return (
        "its hook replaces the account's only password, which would lock out "
        f"{describe_holders(holders, principal)}; {_advise(holders, _STEPS_BEFORE)}; or "
        "use a hook of type postgresql; only if the password has leaked, lock them out with "
        f"`strongroom secret rotate {secret.name} --generate --overlap 0s`"
    )


def holders_response(holders: Iterable[Holder], principal: Principal) -> list[api.Holder]:
    """Return the first holders that `principal` may see, for the API."""
    visible = (holder for holder in holders if in_reach(principal, holder.service.spec.labels))
    return [
        {"service": service.name, "node": node.name, "why": why.value, "programs": programs}
        for service, node, why, programs in sorted(visible, key=_get_names)[:MAX_NAMED]
    ]


def describe_holders(holders: list[Holder], principal: Principal | None) -> str:
    """Name the holders that `principal` may see, and count the others."""
    named = [
        f"service {row['service']} on node {row['node']} ({_describe_reason(row)})"
        for row in (holders_response(holders, principal) if principal else ())
    ]
    if rest := len(holders) - len(named):
        named.append(f"{rest} {'more' if named else 'of its users, whom an admin can see'}")
    return ", ".join(named)


def _advise(holders: list[Holder], steps: Mapping[Holding, str]) -> str:
    return "; ".join(sorted({steps[holder.why] for holder in holders}))


def _describe_reason(row: api.Holder) -> str:
    return ": ".join(filter(None, (_REASONS[Holding(row["why"])], quote_as_text(row["programs"]))))


def _get_names(holder: Holder) -> tuple[str, str, str]:
    return holder.service.name, holder.node.name, holder.programs


def _list_users(
    view: View, secret: SecretRecord
) -> Iterator[tuple[ServiceRecord, NodeRecord, TaskStatusRecord | None]]:
    """Yield each place in which a program may use `secret`, unless an operator has given it up.

    Moving a task away from a node that is down does not stop its program there.
    """
    ownership = Ownership(view)
    for stored in view.services_referring_to(SecretId(secret.id)):
        service, service_id = stored.record, ServiceId(stored.record.id)
        if secret.owner_decides and ownership.is_foreign(secret, service_id):
            continue
        history = view.task_histories.get_intact(service_id)
        former = history.record.open_former_tasks() if history is not None else []
        placed = {task.record.node_id for task in view.tasks_of_service(service_id)}
        for node_id in placed.union(ended.node_id for ended in former):
            node = view.nodes.get(node_id)
            if node is None or node.record.revoked_at is not None:
                continue
            if node.record.availability is not Availability.DRAIN:
                status = view.task_statuses.get_intact(task_id(service_id, node_id))
                yield service, node.record, status.record if status else None


def _may_have_files(
    view: View, secret: SecretRecord, number: int, service: ServiceRecord, node: NodeRecord
) -> bool:
    """Return whether a node was sent version `number`, and has acknowledged no successor."""
    receipts = [
        stored.record
        for stored in view.receipts_of_task(ServiceId(service.id), NodeId(node.id))
        if stored.record.secret_id == secret.id
    ]
    if all(receipt.version != number for receipt in receipts):
        return False
    acked = (receipt.version for receipt in receipts if receipt.acked_at is not None)
    return all(_get_turn(secret, other) <= _get_turn(secret, number) for other in acked)


def _get_turn(secret: SecretRecord, number: int) -> float:
    """Return a key that sorts versions by the last time at which they were primary."""
    if number == secret.primary.number:
        return float("inf")
    version = versions.find(secret, number)
    return version.left_turn if version is not None else 0


def _has_moved(view: View, service: ServiceRecord, node: NodeRecord) -> bool:
    return view.tasks.get(task_id(ServiceId(service.id), NodeId(node.id))) is None


def _is_down(view: View, node: NodeRecord) -> bool:
    """Return whether a node is down, and not just changing to another manager."""
    status = view.node_statuses.get_intact(node.id)
    return status is None or status.record.state is NodeState.DOWN


def _list_fixed(status: TaskStatusRecord, targets: set[str]) -> Iterator[tuple[Holding, str]]:
    """Yield the task's programs that nothing would restart if the files `targets` changed."""
    for program, lacking in status.fixed_programs.items():
        if targets.difference(lacking):
            yield Holding.ENVIRONMENT, program
    for volume in status.volumes if SHELL_FILE in targets else ():
        if volume.is_fixed is not False:
            yield from ((Holding.ENVIRONMENT, f"container {name}") for name in volume.containers)
    if Holding.NOT_RESTARTED in find_condition(status).holds_old:
        yield Holding.NOT_RESTARTED, ""


def _list_targets(view: View, service: ServiceRecord, secret: SecretRecord) -> Iterator[str]:
    """Yield the names of the service's files that change with `secret`, templates included."""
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
