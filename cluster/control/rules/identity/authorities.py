"""Rules for rotating an intermediate CA (an *authority*). The root CA does not change. Pure.

A rotation has three steps, so that all certificate holders can always verify each other. In each
step, every holder renews its certificate and its list of trusted CAs:

1. `trust`: both CAs are trusted, and the old CA signs.
2. `sign`: both CAs are trusted, and the new CA signs.
3. `forget`: the old CA and its key are deleted, and only the new CA is trusted.

For the workload authority, a step ends when all services have renewed. It also ends when all
certificates from before the step have expired.

For the control authority, a step waits for the running managers, the nodes and the operators.
Anyone who missed a step could no longer verify a manager.

After a restore, every step also waits for the nodes that await admission. The backup does not show
which CAs those nodes trust now.

A manager with an outdated view must not issue certificates. So each step rewrites the record of the
signing CA, which makes such a manager's transaction fail. Source: docs/design/keys.md#authorities.
"""

from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from strongroom.cluster.control.rules.recovery.nodes_ahead import get_open_report
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.store.records.cluster import (
    CLUSTER_ID,
    AuthorityRecord,
    AuthorityStep,
    ManagerRecord,
    ManagerState,
)
from strongroom.cluster.store.records.members import NodeRecord, NodeState, OperatorRecord
from strongroom.cluster.store.records.services import TaskRecord, TaskState
from strongroom.cluster.store.steps import Create, Remove, Replace, Step
from strongroom.cluster.store.view import Stored, View

CONTROL: Final = "control"
WORKLOAD: Final = "workload"
INTERMEDIATES: Final = (CONTROL, WORKLOAD)
STEPS: Final = (AuthorityStep.TRUST, AuthorityStep.SIGN, AuthorityStep.FORGET)
MAX_RELOAD_TIME_S: Final = 60.0
"""The longest time that a CA rotation waits for applications to reload their certificates.

This matches how long an agent retains a file after replacing it.
"""
_RELOAD_FRACTION: Final = 0.2
"""The pause between the steps of a CA rotation, as a fraction of a certificate's lifetime.

Programs use the pause to load their new certificates. They must already be this fast to cope with
an ordinary renewal. The pause never exceeds `MAX_RELOAD_TIME_S`.
"""


def list_for_role(view: View, role: str) -> list[Stored[AuthorityRecord]]:
    """Return the trusted CAs for a `role`: "root", "control" or "workload".

    A role can have two CAs during a rotation. The CA that currently signs is listed first.
    """
    found = (stored for stored in view.authorities.values() if stored.record.role == role)
    return sorted(found, key=lambda stored: (not stored.record.active, stored.record.id))


def find_rotation(view: View, role: str) -> Stored[AuthorityRecord] | None:
    """Return the new CA if the CA with `role` is being rotated, or else None."""
    found = list_for_role(view, role)
    return next((stored for stored in found if stored.record.step is not AuthorityStep.NONE), None)


def step_mark(view: View, role: str) -> str:
    """Return a text that identifies the current step of a CA rotation.

    The text is recorded with each certificate renewal, to show who has renewed during the step.
    `role` selects the CA. Returns "" if that CA is not being rotated.
    """
    found = find_rotation(view, role)
    return "" if found is None else f"{found.record.step.value} {found.record.id[-16:]}"


def first_steps(old: Stored[AuthorityRecord], new: AuthorityRecord, now_s: float) -> list[Step]:
    """Return the writes that start a CA rotation: `new` becomes trusted, and `old` still signs."""
    added = msgspec.structs.replace(new, active=False, step=AuthorityStep.TRUST, step_since=now_s)
    return [Replace(old, old.record), Create(added)]


def next_steps(view: View, new: Stored[AuthorityRecord], now_s: float) -> list[Step]:
    """Return the writes that advance a CA rotation by one step, or finish it.

    `new` is the record of the new CA, which stores the rotation's progress.
    """
    others = [other for other in list_for_role(view, new.record.role) if other is not new]
    match new.record.step:
        case AuthorityStep.TRUST:
            after = msgspec.structs.replace(
                new.record, active=True, step=AuthorityStep.SIGN, step_since=now_s
            )
            retired = (msgspec.structs.replace(other.record, active=False) for other in others)
            return [*map(Replace, others, retired, strict=True), Replace(new, after)]
        case AuthorityStep.SIGN:
            after = msgspec.structs.replace(new.record, step=AuthorityStep.FORGET, step_since=now_s)
            return [*map(Remove, others), Replace(new, after)]
        case _:
            after = msgspec.structs.replace(new.record, step=AuthorityStep.NONE, step_since=0.0)
            return [Replace(new, after)]


def step_ends_at_s(view: View, new: AuthorityRecord) -> float:
    """Return the deadline for the current step of the workload authority's rotation.

    By then, all service certificates that were issued before the step have expired.
    """
    cluster = view.cluster[CLUSTER_ID].record
    return max(new.step_since + cluster.service_ttl_s, cluster.longer_certificates_end_at)


def reload_time_s(view: View) -> float:
    """Return how long a CA rotation waits between steps for programs to reload certificates."""
    return min(view.cluster[CLUSTER_ID].record.service_ttl_s * _RELOAD_FRACTION, MAX_RELOAD_TIME_S)


def tasks_to_renew(view: View, now_s: float) -> list[TaskRecord]:
    """Return the tasks that must renew their certificates before a CA rotation can advance."""
    new = find_rotation(view, WORKLOAD)
    if new is None or now_s >= step_ends_at_s(view, new.record):
        return []
    return _select_unrenewed(view, view.tasks.values())


def nodes_awaiting_admission(view: View) -> list[NodeRecord]:
    """Return the nodes that await admission after a restore.

    A CA rotation cannot advance while there is such a node, however long that takes.
    """
    nodes = (stored.record for stored in view.nodes.values())
    return [node for node in nodes if node.waits and get_open_report(view, node) is None]


def members_to_renew(
    view: View, now_s: float, alive: Collection[str]
) -> list[ManagerRecord | NodeRecord | OperatorRecord]:
    """Return the managers, nodes and operators for which a CA rotation is waiting.

    They have yet to renew their certificates in the current step of the control authority's
    rotation. `alive` holds the ids of the running managers. A stopped manager is left out, because
    it renews when it starts.
    """
    mark = step_mark(view, CONTROL)
    if not mark:
        return []
    managers = (stored.record for stored in view.managers.values())
    nodes = (stored.record for stored in view.nodes.values())
    operators = (stored.record for stored in view.operators.values())
    grace_s = view.cluster.values()[0].record.return_grace_s
    return [
        *nodes_awaiting_admission(view),
        *(
            manager
            for manager in managers
            if manager.renewed_in != mark
            and manager.state is ManagerState.ACTIVE
            and manager.id in alive
        ),
        *(
            node
            for node in nodes
            if (node.serials or get_open_report(view, node))
            and node.revoked_at is None
            # The recorded end may be that of a certificate which the node has declined.
            and (now_s < node.not_after + grace_s or _is_ready(view, node))
            and not (node.renewed_in == mark and _uses_newest(view, node))
        ),
        *(
            operator
            for operator in operators
            if operator.serials and operator.renewed_in != mark and now_s < operator.not_after
        ),
    ]


def must_renew(view: View, caller: SpiffeId) -> bool:
    """Return whether `caller` is an operator who must renew a certificate for a CA rotation."""
    mark = step_mark(view, CONTROL)
    stored = view.operators.get(caller.subject) if caller.kind is IdentityKind.OPERATOR else None
    return bool(mark) and stored is not None and stored.record.renewed_in != mark


def _is_ready(view: View, node: NodeRecord) -> bool:
    status = view.node_statuses.get(node.id)
    return status is not None and status.record.state is NodeState.READY


def _uses_newest(view: View, node: NodeRecord) -> bool:
    """Return whether the node uses the newest certificate that was issued to it.

    If so, the node also has the list of trusted CAs that was sent with that certificate.
    """
    status = view.node_statuses.get(node.id)
    return status is not None and status.record.serial in node.serials[:1]


def services_to_renew(view: View, node_id: NodeId) -> frozenset[ServiceId]:
    """Return the node's services that must renew their certificates for a CA rotation."""
    if find_rotation(view, WORKLOAD) is None:
        return frozenset()
    return frozenset(
        task.service_id for task in _select_unrenewed(view, view.tasks_of_node(node_id))
    )


def certified_services(view: View, node_id: NodeId) -> frozenset[ServiceId]:
    """Return the services on a node that have a certificate."""
    return frozenset(
        task.service_id for task in _select_with_certificate(view, view.tasks_of_node(node_id))
    )


def _select_unrenewed(view: View, tasks: Sequence[Stored[TaskRecord]]) -> list[TaskRecord]:
    mark = step_mark(view, WORKLOAD)
    return _select_with_certificate(
        view, [stored for stored in tasks if stored.record.renewed_in != mark]
    )


def _select_with_certificate(view: View, tasks: Sequence[Stored[TaskRecord]]) -> list[TaskRecord]:
    return [
        stored.record
        for stored in tasks
        if stored.record.state is TaskState.RUNNING
        and (service := view.services.get(stored.record.service_id)) is not None
        and service.record.spec.certificate
    ]
