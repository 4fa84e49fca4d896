"""Restricts task placement and rollouts while a record in the store is damaged. Pure.

If damage prevents the delivery of a service's files, no task of that service is added or moved. A
move would delete the files on the old node, and the new node could not get them. Source:
docs/how-to/audit.md#integrity.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from strongroom.cluster.control.rules.placement.placement import Changes
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.view import View

NEEDED_BY_SESSIONS: Final = (
    Kind.CLUSTER, Kind.AUTHORITY, Kind.NODE, Kind.NODE_STATUS, Kind.TASK, Kind.ROLLOUT,
    Kind.RECEIPT, Kind.DELIVERY,
)  # fmt: skip
"""The kinds of records that a manager needs in order to serve an agent.

While such a record is damaged, a healthy node can appear to be down, because no manager can serve
its agent.
"""


def check_sessions_possible(view: View) -> None:
    """Raise IntegrityError if a record that managers need for serving agents is damaged."""
    for kind in NEEDED_BY_SESSIONS:
        view.check(kind)


def without_services(changes: Changes, services: Collection[str]) -> Changes:
    """Return a copy of `changes` that neither creates nor removes tasks of `services`."""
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
        endings=tuple(
            ending for ending in changes.endings if ending.task.service_id not in services
        ),
    )
