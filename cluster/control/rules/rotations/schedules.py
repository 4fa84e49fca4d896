"""Decides when a scheduled rotation with a hook is postponed, or retried early. Pure.

A hook's `prepare` changes the third party before any node has the new value. That can lock clients
out, if an account has only one password, or bring back a password that was revoked after a
manager's snapshot. So the schedule waits while no task could receive the value. And a database that
is away for a minute must not cost a whole period, so the schedule soon repeats a failed `prepare`.
Source: docs/design/rotation.md#schedules.
"""

from typing import Final

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.rotations.revocations import count_failing
from strongroom.cluster.control.rules.rotations.rotation import affected_tasks, next_time
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.secrets import RotationRecord, SecretRecord
from strongroom.cluster.store.records.services import TaskState
from strongroom.cluster.store.view import View

BY_SCHEDULE: Final = "schedule"
"""The value of `started_by` in a rotation that the schedule started."""
RETRY_S: Final = 3_600.0
MAX_FAILING_FOR_RETRY: Final = 5
"""With this many failing revocations there is no early retry. Each attempt at a server that stays
away adds one, and `revocations.MAX_FAILING` would soon stop all rotations."""


def waits_for_node(view: View, secret: SecretRecord, ready_since_s: float = 0.0) -> bool:
    """Return whether a due schedule waits, because no task could receive the hook's new value.

    An exposed value is replaced regardless. Only nodes whose session opened at or after
    `ready_since_s` count as ready.
    """
    # Before format 3, a queued request makes the schedule due, also one that has no period.
    has_period = secret.schedule is not None and secret.schedule.every_s > 0
    if not (has_period and hook_of(secret)) or secret.primary.exposed_at is not None:
        return False
    nodes = _find_nodes(view, SecretId(secret.id))
    return bool(nodes) and not any(_is_ready(view, node, ready_since_s) for node in nodes)


def with_retry(
    secret: SecretRecord, failed: RotationRecord, now_s: float, entropy: Entropy
) -> SecretRecord | None:
    """Return `secret` with its schedule due within `RETRY_S`, or None if the schedule stays.

    `failed`: a rotation that has used up its attempts at `prepare`. One that an operator requested
    is not repeated: they were told that it failed, and choose the time of the next.
    """
    schedule = secret.schedule
    if schedule is None or schedule.next_at is None or failed.started_by != BY_SCHEDULE:
        return None
    if count_failing(secret) >= MAX_FAILING_FOR_RETRY or schedule.next_at <= now_s + RETRY_S:
        return None
    sooner = msgspec.structs.replace(schedule, next_at=next_time(RETRY_S, now_s, entropy))
    return msgspec.structs.replace(secret, schedule=sooner, updated_at=now_s)


def is_due_soon_after(secret: SecretRecord, at_s: float) -> bool:
    """Return whether the schedule is due within `RETRY_S` of a time."""
    next_at = secret.schedule.next_at if secret.schedule is not None else None
    return next_at is not None and next_at <= at_s + RETRY_S


def _find_nodes(view: View, secret_id: SecretId) -> set[NodeId]:
    """Return the nodes whose tasks follow the primary version, or else those that pin a version."""
    return {task.node_id for task, _ in affected_tasks(view, secret_id)} or {
        task.record.node_id
        for service in view.services_referring_to(secret_id)
        if any(reference.secret_id == secret_id for reference in service.record.spec.references)
        for task in view.tasks_of_service(ServiceId(service.record.id))
        if task.record.state is TaskState.RUNNING
    }


def _is_ready(view: View, node_id: NodeId, since_s: float) -> bool:
    node, status = view.nodes.get_intact(node_id), view.node_statuses.get_intact(node_id)
    if node is None or status is None or node.record.waits or node.record.revoked_at is not None:
        return False
    return status.record.state is NodeState.READY and status.record.since >= since_s
