"""Decides what happens when a node comes back after its task was moved to another node. Pure.

Moving a task moves only its files, so the program may still be running on the old node. The ended
task is called a *former task* of that node. The old and the new node each report whether a program
is using the files. The first matching rule applies:

- If no program uses them on the old node, the old node loses the files.
- If a program uses them on the new node, the old node loses the files.
- If a program uses them on the old node and the new node is idle, the task moves back.
- Otherwise, the old node keeps its files until a report changes.

The old node also loses the files, for good, once the service is no longer allowed there.

The two nodes may be connected to different managers. So the old node's report is stored in the
service's task history (`FormerTaskState`). The new node's manager reads it and decides. Source: ADR
0030.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import msgspec

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.control.rules.findings import ASK_AN_ADMIN, about, fix, weak
from strongroom.cluster.control.rules.placement import task_history
from strongroom.cluster.control.rules.placement.shortages import SHORT_NAMED
from strongroom.cluster.control.rules.recovery.restored import is_inherited
from strongroom.cluster.control.rules.services.constraints import parse_constraint, unfit
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import Use
from strongroom.cluster.store.records import services
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.members import Level, NodeState
from strongroom.cluster.store.steps import Create, Remove, Replace, Require, Step
from strongroom.cluster.store.view import Stored, View


@dataclass(frozen=True, slots=True)
class FormerTask:
    """A task that was moved away while its node was down. The node may still need the files."""

    service: services.ServiceRecord
    history: Stored[services.TaskHistoryRecord]
    ended: services.EndedTask

    def as_task(self, now_s: float = 0.0, reason: str = "") -> services.TaskRecord:
        """Return a new task record that places the service on the original node again."""
        return services.new_task(ServiceId(self.service.id), self.ended.node_id, now_s, reason)

    def history_with(self, state: services.FormerTaskState) -> services.TaskHistoryRecord:
        """Return a copy of the service's task history, with `state` recorded for this task."""
        record = self.history.record
        ended = (
            entry.with_files_state(state) if entry is self.ended else entry
            for entry in record.ended
        )
        return msgspec.structs.replace(record, ended=tuple(ended))


def list_of_node(view: View, node_id: NodeId) -> list[FormerTask]:
    """Return the tasks that were moved off a node, but whose files the node may still need."""
    former_tasks = _former_tasks_in(view, view.histories_with_former_task_of(node_id))
    return [former for former in former_tasks if former.ended.node_id == node_id]


def list_reported(view: View) -> list[FormerTask]:
    """Return the former tasks whose original node has reconnected and still has the files."""
    return [
        former
        for former in _former_tasks_in(view, view.histories_with_retained_files())
        if former.ended.files_state is not services.FormerTaskState.ABSENT
        and (status := view.node_statuses.get_intact(former.ended.node_id)) is not None
        and status.record.state is NodeState.READY
    ]


def list_retained_tasks(view: View) -> list[services.TaskRecord]:
    """Return, as task records, the former tasks whose nodes are back and still have the files.

    Reserving a node or confining a secret can remove those files. So a preview of either change
    must include these tasks.
    """
    return [former.as_task() for former in list_reported(view)]


def nodes_left_behind(view: View, rollout: RolloutRecord) -> list[str]:
    """Return the names of the nodes that will still have an old version after `rollout`.

    Such a node was down, and its task moved elsewhere. The node still has the task's files, but
    rollouts no longer update them.
    """
    histories = view.task_histories.intact(
        frozenset(target.service_id for target in rollout.targets)
    )
    names = set()
    for former in _former_tasks_in(view, histories):
        node = view.nodes.get_intact(former.ended.node_id)
        if node is None or node.record.revoked_at is not None:
            continue
        held = {
            receipt.record.version
            for receipt in view.receipts_of_task(ServiceId(former.service.id), former.ended.node_id)
            if receipt.record.secret_id == rollout.secret_id and receipt.record.dropped_at is None
        }
        if held and rollout.version not in held:
            names.add(node.record.name)
    return sorted(names)


def _former_tasks_in(
    view: View, histories: Iterable[Stored[services.TaskHistoryRecord]]
) -> Iterator[FormerTask]:
    for history in histories:
        if (service := view.services.get_intact(history.record.id)) is not None:
            yield from (
                FormerTask(service.record, history, ended)
                for ended in history.record.open_former_tasks()
            )


def find_replacements(view: View, former: FormerTask) -> list[services.TaskRecord]:
    """Return the tasks that may have replaced `former` while its node was down.

    Usually the replacement can be identified, and the list has just that task.
    """
    ended = former.ended
    tasks = [stored.record for stored in view.tasks_of_service(ServiceId(former.service.id))]
    if former.service.spec.replicas == 1 and len(tasks) == 1 and tasks[0].created_at > ended.since:
        return tasks
    named = [
        task for task in tasks if task.replaces == ended.node_id and task.created_at >= ended.since
    ]
    return named or [task for task in tasks if task.created_at >= ended.ended_at]


def is_permitted(view: View, former: FormerTask) -> bool:
    """Return whether the service of `former` is still allowed on the task's original node."""
    service, task = former.service, former.as_task()
    node, status = view.nodes.get(task.node_id), view.node_statuses.get(task.node_id)
    if node is None or status is None or view.tasks.get(task.id) is not None:
        return False
    replicas, checks_images = service.spec.replicas, bool(status.record.checks_images)
    is_complete = replicas is not None and len(view.tasks_of_service(task.service_id)) >= replicas
    return not (
        unfit(node.record, map(parse_constraint, service.spec.constraints))
        or delivery.explain_unplaceable(
            delivery.needs_of(view, service, task), node.record, checks_images
        )
        or (status.record.mounts != "given" and _is_uid_taken(view, service, task.node_id))
        or (is_complete and not find_replacements(view, former))  # it was scaled down
    )


def _is_uid_taken(view: View, service: services.ServiceRecord, node_id: NodeId) -> bool:
    earlier_uids = view.holds.earlier_uids()
    uids = {service.spec.uid, *earlier_uids.get(service.id, ())}
    ids = frozenset(task.record.service_id for task in view.tasks_of_node(node_id))
    others = (stored.record for stored in view.services.intact(ids))
    return any(
        not uids.isdisjoint((other.spec.uid, *earlier_uids.get(other.id, ()))) for other in others
    )


def decide_at_replacement(
    view: View, former: FormerTask, node_id: NodeId, use: Use, now_s: float
) -> list[Step]:
    """Decide whether a task that moved during an outage should return to its old node.

    `node_id` is the new node, and `use` says whether a program there uses the files. If the program
    runs on the new node, the move normally becomes final. If it runs only on the old node, the task
    moves back.

    Returns the write steps for the decision, or an empty list if nothing can be decided yet.
    """
    replacements = {task.node_id: task for task in find_replacements(view, former)}
    if (
        node_id not in replacements
        or not is_permitted(view, former)
        or delivery.is_service_frozen(view, former.service.id)
        # The store may lack what ended the former task: a restore neither gives nor takes.
        or is_inherited(view, former.ended.ended_at)
    ):
        return []
    if use is Use.RUNNING and len(replacements) == 1:
        return [Replace(former.history, former.history_with(services.FormerTaskState.TAKEN_OVER))]
    if use is not Use.IDLE or former.ended.files_state is not services.FormerTaskState.RUNNING:
        return []
    ending = task_history.Ending(
        replacements[node_id], f"its program still runs on {former.ended.node_name}"
    )
    history = task_history.with_endings(
        view, former.history_with(services.FormerTaskState.CLOSED), [ending], now_s
    )
    reason = task_history.in_place_of(view.nodes[node_id].record.name, ending.reason)
    return [
        Require(view.services[former.service.id]),
        Require(view.nodes[former.ended.node_id]),
        Remove(view.tasks[ending.task.id]),
        Create(former.as_task(now_s, reason)),
        Replace(former.history, history),
    ]


def findings(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield `status` findings about nodes that still have the files of a task that has moved."""
    former_tasks = [former for former in list_reported(view) if is_permitted(view, former)]
    visible = [former for former in former_tasks if in_reach(principal, former.service.spec.labels)]
    named = sorted(visible, key=lambda former: former.service.name)[:SHORT_NAMED]
    yield from (_describe(view, principal, former) for former in named)
    if rest := len(former_tasks) - len(named):
        where = "see `strongroom service ls`" if visible[SHORT_NAMED:] else ASK_AN_ADMIN
        why = f"ended tasks whose nodes keep the files: {rest}{' more' if named else ''}"
        yield weak(Code.FILES_WITHOUT_TASK, why, about("service"), step=where)


def _describe(view: View, principal: Principal, former: FormerTask) -> Finding:
    name, home = former.service.name, former.ended.node_name
    uses = "uses" if former.ended.files_state is services.FormerTaskState.RUNNING else "may use"
    why = (
        f"node {home} keeps the files of service {name}, which a program {uses}, but gets no new "
        "versions: the task moved while the node was down"
    )
    others = view.nodes.intact(frozenset(task.node_id for task in find_replacements(view, former)))
    if others and in_reach(principal, former.service.spec.labels, Level.CONTROL):
        other, update = others[0].record.name, f"strongroom service update {name} --constraint-add"
        step = (
            f"if no program needs them on {other}, move the task back with `{update} "
            f"'node.name!={other}'`; or take them from {home} with `{update} 'node.name!={home}'`"
        )
        return weak(Code.FILES_WITHOUT_TASK, why, about("service", name), step=step)
    fixes = [fix("See where its tasks are now", "service", "ps", name)]
    return weak(Code.FILES_WITHOUT_TASK, why, about("service", name)) | {"fixes": fixes}
