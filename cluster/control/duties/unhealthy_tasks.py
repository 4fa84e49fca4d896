"""Finds the tasks that should move because they are unhealthy.

`UnhealthyTasks` finds tasks that were unhealthy for too long and should move; `rules.placement`
chooses the node. Strongroom does not restart applications, and a task that moves takes its secrets
away from the running application. So tasks move only if the service sets `replace_after_s`, and
only if another node may help. A task stays:

- during a rollout of the service, which judges the health itself;
- if all of several tasks are unhealthy: then the change or a shared dependency is the cause;
- while another new task has no result yet, so that one task moves at a time.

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
    """Remembers when the next unhealthy task is due to move."""

    def __init__(self) -> None:
        self._due_at: float | None = None
        self._opted_in: set[str] = set()
        """The services that set `replace_after_s`."""
        self._is_outdated = True

    def notice(self, change: ViewChange) -> bool:
        """Return whether a change may affect which tasks should move."""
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
        """Make `is_due` return True until `judge` is called again."""
        self._is_outdated = True

    def is_due(self, now_s: float) -> bool:
        """Return whether the result of the last call of `judge` may be out of date."""
        return self._is_outdated or (self._due_at is not None and now_s >= self._due_at)

    def next_look_s(self, now_s: float) -> float:
        """Return in how many seconds to check again."""
        if self._due_at is None or self._due_at <= now_s:
            return RECHECK_S
        return min(self._due_at - now_s, RECHECK_S)

    def judge(self, view: View, now_s: float) -> dict[str, str]:
        """Return task id -> reason for each task that should move."""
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
    """Return the unhealthy tasks that may move, each with the time since when it is unhealthy."""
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
    """Return until when to wait for the first health results of new tasks."""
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
    """Return the services that an open rollout changes."""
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
    """Return a task's health, or whether a rollout is open."""
    match record:
        case TaskStatusRecord():
            return record.healthy
        case RolloutRecord():
            return record.finished_at is None
        case _:
            return None
