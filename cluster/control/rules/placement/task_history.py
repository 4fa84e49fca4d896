"""Maintains each service's history of ended tasks, which `service ps` and placement read. Pure.

The history is updated in the transaction that removes the tasks. It is limited by the number of
entries and not by their age, so a service that rarely changes still shows its last move. Entries
that still affect placement are deleted last. Source: the task history of `docker service ps`.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from strongroom.cluster.control.rules.delivery.receipts import node_state
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.services import Task
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.protocol.task_states import LEAST_LOADED
from strongroom.cluster.store.records import services
from strongroom.cluster.store.steps import Create, Replace, Require, Step
from strongroom.cluster.store.view import View

MAX_ENDED_TASKS: Final = 20
"""The maximum number of ended tasks in a service's history."""
MAX_FORMER_TASKS: Final = 200
"""The maximum number of former tasks in a history, in addition to `MAX_ENDED_TASKS`.

A former task was moved while its node was down. Its entry is still needed, because the program may
still be running on that node.
"""
AVOID_S: Final = 3600.0
"""How long placement avoids a node where a service was unhealthy."""
MAX_NODES_TRIED: Final = 5
"""The maximum number of nodes on which an unhealthy service is tried.

Once the service has been unhealthy on this many nodes within `AVOID_S` seconds, its unhealthy tasks
stop moving.
"""


@dataclass(frozen=True, slots=True)
class Ending:
    """A task to remove, and why."""

    task: services.TaskRecord
    reason: str
    state: services.EndedState = services.EndedState.SHUTDOWN
    unhealthy: bool = False
    is_node_down: bool = False
    """Whether the task ends because its node is down, so that its program may still be running."""


def history_steps(view: View, endings: Iterable[Ending], now_s: float) -> Iterator[Step]:
    """Yield the write steps that add ended tasks to their services' task histories.

    Tasks of removed services are skipped.
    """
    of_service: defaultdict[ServiceId, list[Ending]] = defaultdict(list)
    for ending in endings:
        of_service[ending.task.service_id].append(ending)
    for service_id, ended in of_service.items():
        if view.task_histories.is_damaged(service_id):
            continue
        service = view.services.get(service_id)
        if service is None:
            continue
        stored = view.task_histories.get(service_id)
        if stored is None:
            # Requires the service: after its removal, this would reuse the id of a removed
            # record, which looks like a replay.
            yield Require(service)
            yield Create(
                with_endings(view, services.TaskHistoryRecord(id=service_id), ended, now_s)
            )
        else:
            yield Replace(stored, with_endings(view, stored.record, ended, now_s))


def with_endings(
    view: View, history: services.TaskHistoryRecord, endings: Iterable[Ending], now_s: float
) -> services.TaskHistoryRecord:
    """Return the history with these ended tasks added, and trimmed to its size limits."""
    ended = (*(_make_ended_task(view, ending, now_s) for ending in endings), *history.ended)
    former_tasks = {
        entry
        for entry in msgspec.structs.replace(history, ended=ended).open_former_tasks()
        if (node := view.nodes.get(entry.node_id)) is not None and node.record.revoked_at is None
    }
    return msgspec.structs.replace(history, ended=_trim_history(ended, former_tasks, now_s))


def describe_choice(*, has_preferences: bool) -> str:
    """Return the text that explains the node of a task that replaces none."""
    return "the preferences lead to this node" if has_preferences else LEAST_LOADED


def in_place_of(node_name: str, reason: str) -> str:
    """Return the text that explains why a replacement task was created.

    The replaced task was on `node_name`, and ended for `reason`.
    """
    return f"in place of {node_name}: {reason}"


def nodes_with_former_tasks(view: View, service_ids: Iterable[str]) -> dict[str, frozenset[str]]:
    """Map each service id to the nodes that lost a task of the service while they were down.

    These nodes may still be running the service's program.
    """
    return {
        stored.record.id: frozenset(ended.node_id for ended in stored.record.open_former_tasks())
        for stored in view.task_histories.intact(frozenset(service_ids))
    }


def nodes_to_avoid(
    view: View, now_s: float, service_ids: Iterable[str]
) -> dict[str, frozenset[str]]:
    """Map each service id to the nodes from which an unhealthy task was recently moved away."""
    found = {
        stored.record.id: frozenset(
            ended.node_id for ended in stored.record.ended if _is_recently_unhealthy(ended, now_s)
        )
        for stored in view.task_histories.intact(frozenset(service_ids))
    }
    return {service_id: nodes for service_id, nodes in found.items() if nodes}


def ended_tasks_response(view: View, service_id: ServiceId) -> list[Task]:
    """Return the ended tasks of a service for `service ps`, the newest first."""
    stored = view.task_histories.get(service_id)
    return (
        [_ended_task_response(view, ended) for ended in stored.record.ended]
        if stored is not None
        else []
    )


def _trim_history(
    ended: Sequence[services.EndedTask], former_tasks: Container[services.EndedTask], now_s: float
) -> tuple[services.EndedTask, ...]:
    """Shorten a service's list of ended tasks to `MAX_ENDED_TASKS` entries.

    Tasks that were recently unhealthy are retained first, and then the newest tasks.

    Up to `MAX_FORMER_TASKS` entries of `former_tasks` are retained in addition, because their old
    nodes may still need the files.
    """
    by_worth = sorted(
        range(len(ended)), key=lambda place: not _is_recently_unhealthy(ended[place], now_s)
    )
    still_open = [place for place in by_worth[MAX_ENDED_TASKS:] if ended[place] in former_tasks][
        :MAX_FORMER_TASKS
    ]
    return tuple(ended[place] for place in sorted((*by_worth[:MAX_ENDED_TASKS], *still_open)))


def _is_recently_unhealthy(ended: services.EndedTask, now_s: float) -> bool:
    return ended.unwell and now_s - ended.ended_at < AVOID_S


def _make_ended_task(view: View, ending: Ending, now_s: float) -> services.EndedTask:
    node = view.nodes.get(ending.task.node_id)
    return services.EndedTask(
        node_id=ending.task.node_id,
        node_name=node.record.name if node is not None else "",
        state=ending.state,
        since=ending.task.created_at,
        ended_at=now_s,
        reason=ending.reason,
        unwell=ending.unhealthy,
        files_state=services.FormerTaskState.ABSENT if ending.is_node_down else None,
    )


def _ended_task_response(view: View, ended: services.EndedTask) -> Task:
    """Convert an ended task to an API row with the same fields as a running task's row."""
    return {
        "node": ended.node_name or ended.node_id,
        "node_id": ended.node_id,
        "node_state": node_state(view, ended.node_id),
        "desired_state": ended.state.value,
        "reason": ended.reason,
        "since": iso_time(ended.ended_at),
        "placed_at": iso_time(ended.since),
        "spec_number": None,
        "error": "",
        "health": "",
        "health_detail": "",
        "health_since": None,
        "references": [],
    }
