"""Which services and nodes a damaged record affects. Pure.

The files of an affected service cannot be delivered, so its tasks are neither moved nor added: a
move would remove files that no other node can get. Source: docs/how-to/audit.md#integrity.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

from strongroom.cluster.control.rules.placement import Changes
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store.records import Kind, NodeState
from strongroom.cluster.store.view import View

NEEDED_BY_SESSIONS: Final = (
    Kind.CLUSTER, Kind.AUTHORITY, Kind.NODE, Kind.NODE_STATUS, Kind.TASK, Kind.ROLLOUT,
    Kind.RECEIPT, Kind.DELIVERY,
)  # fmt: skip
"""While one of these is damaged, a node may look down only because no manager can serve it."""


def check_sessions_possible(view: View) -> None:
    """Raise IntegrityError if damage may keep any node from getting its files."""
    for kind in NEEDED_BY_SESSIONS:
        view.check(kind)


def with_nodes_retained(
    view: View, states: Mapping[str, NodeState], services: Iterable[str]
) -> dict[str, NodeState]:
    """Return the states in which no node with a task of `services` is down.

    Such a node cannot complete a new session, so its silence does not show that it has failed.
    """
    tasks = (task for one in services for task in view.tasks_of_service(ServiceId(one)))
    silent = {
        task.record.node_id for task in tasks if states.get(task.record.node_id) is NodeState.DOWN
    }
    return {**states, **dict.fromkeys(silent, NodeState.UNKNOWN)}


def without_services(changes: Changes, services: Collection[str]) -> Changes:
    """Return the changes that leave the tasks of `services` as they are."""
    if not services:
        return changes
    # A task that stays keeps its uid, which a new task on that node may have been given.
    occupied = {task.node_id for task in changes.remove if task.service_id in services}
    return replace(
        changes,
        create=tuple(
            task
            for task in changes.create
            if task.service_id not in services and task.node_id not in occupied
        ),
        remove=tuple(task for task in changes.remove if task.service_id not in services),
        endings=tuple(one for one in changes.endings if one.task.service_id not in services),
    )
