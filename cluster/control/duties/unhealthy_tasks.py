"""Finds the tasks that should move to another node because they were unhealthy for too long.

`rules.placement` then chooses the new node. Strongroom does not restart applications, and moving a
task takes the secrets away from the running application. So tasks move only if the service sets
`replace_after_s`, and only if another node may help. A task is not moved:

- during a rollout of its service, because the rollout handles failed health checks itself;
- if the service has several tasks and none is healthy, because the cause is then a recent change or
  a shared dependency;
- while a new task of the service has no health check result yet, so that tasks move one at a time.

Source: docs/how-to/grow.md#move-unhealthy-tasks.
"""

from typing import Final

from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.services import TaskRecord, TaskStatusRecord
from strongroom.cluster.store.view import RecordChange, View, ViewChange

RECHECK_S: Final = 15.0


class UnhealthyTasks:
    """Decides which unhealthy tasks should move to another node, and when to check again."""

    def __init__(self) -> None:
        self._due_at: float | None = None
        self._opted_in: set[str] = set()
        """The ids of the services that allow moving unhealthy tasks, via `replace_after_s`."""
        self._is_outdated = True

    def notice(self, change: ViewChange) -> bool:
        """Return whether a store change may affect which unhealthy tasks should be moved.

        If so, the last result of `judge` is also marked as outdated.
        """
        matters = any(map(self._depends_on, change.changed))
        self._is_outdated |= matters
        return matters

    def _depends_on(self, changed: RecordChange) -> bool:
        if changed.kind is Kind.SERVICE:
            return True
        if not self._opted_in:
            return False
        if isinstance(task := changed.after or changed.before, TaskRecord):
            return task.service_id in self._opted_in
        return _condition(changed.before) != _condition(changed.after)

    def look_again(self) -> None:
        """Mark the list of unhealthy tasks to move as outdated, until `judge` recomputes it."""
        self._is_outdated = True

    def is_due(self, now_s: float) -> bool:
        """Return whether the list of unhealthy tasks to move must be recomputed with `judge`."""
        return self._is_outdated or (self._due_at is not None and now_s >= self._due_at)

    def next_look_s(self, now_s: float) -> float:
        """Return the seconds until the next check for unhealthy tasks that should be moved."""
        if self._due_at is None or self._due_at <= now_s:
            return RECHECK_S
        return min(self._due_at - now_s, RECHECK_S)

    def judge(self, view: View, now_s: float) -> dict[str, str]:
        """Return the unhealthy tasks that should move to another node, as {task id: reason}."""
        found: dict[str, str] = {}
        pending: list[float] = []
        opted_in = {
            stored.record.id: health.replace_after_s
            for stored in view.services.values()
            if (health := stored.record.spec.health) is not None and health.replace_after_s
        }
        self._opted_in, self._is_outdated = set(opted_in), False
        busy = _services_in_rollout(view) if opted_in else set()
        for service_id in sorted(opted_in.keys() - busy):
            results_by = _health_results_deadline(view, ServiceId(service_id), opted_in[service_id])
            if results_by > now_s:
                pending.append(results_by)
                continue
            for task, status, since in _list_movable_tasks(view, ServiceId(service_id)):
                ends_at = since + opted_in[service_id]
                if ends_at <= now_s:
                    found[task.id] = _reason(status, now_s - since)
                else:
                    pending.append(ends_at)
        self._due_at = min(pending, default=None)
        return found


def _list_movable_tasks(
    view: View, service_id: ServiceId
) -> list[tuple[TaskRecord, TaskStatusRecord, float]]:
    """Return a service's unhealthy tasks that may be moved, as (task, status, unhealthy since)."""
    tasks = [stored.record for stored in view.tasks_of_service(service_id)]
    statuses = [(task, view.task_statuses.get(task.id)) for task in tasks]
    failing = [
        # The status may be from an earlier task on the same node.
        (task, stored.record, max(stored.record.health_at, task.created_at))
        for task, stored in statuses
        if stored is not None and stored.record.healthy is False
    ]
    healthy = any(stored is not None and stored.record.healthy for _, stored in statuses)
    return failing if healthy or len(tasks) == 1 else []


def _health_results_deadline(view: View, service_id: ServiceId, timeout_s: float) -> float:
    """Return the deadline for the first health check results of a service's new tasks.

    Each task gets `timeout_s` from its creation, so the newest task decides. Returns 0 if every
    task already has a result.
    """
    tasks = [stored.record for stored in view.tasks_of_service(service_id)]
    statuses = [(task, view.task_statuses.get(task.id)) for task in tasks]
    return max(
        (
            task.created_at + timeout_s
            for task, stored in statuses
            if stored is None
            or stored.record.healthy is None
            or stored.record.health_at < task.created_at
        ),
        default=0.0,
    )


def _services_in_rollout(view: View) -> set[str]:
    """Return the ids of the services that have tasks in an unfinished rollout."""
    rollouts = (stored.record for stored in view.rollouts.values())
    return {
        target.service_id
        for rollout in rollouts
        if rollout.finished_at is None
        for target in rollout.targets
    }


def _reason(status: TaskStatusRecord, lasted_s: float) -> str:
    detail = f": {status.health_detail}" if status.health_detail else ""
    return f"unhealthy for {lasted_s:.0f} s{detail}"


def _condition(record: Record | None) -> bool | None:
    """Return the one fact in `record` that matters for moving unhealthy tasks.

    For a task status, this is whether the task is healthy. For a rollout, it is whether the rollout
    is unfinished. Any other record gives None.
    """
    match record:
        case TaskStatusRecord():
            return record.healthy
        case RolloutRecord():
            return record.finished_at is None
        case _:
            return None
