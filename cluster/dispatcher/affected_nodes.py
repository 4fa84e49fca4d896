"""Finds the nodes that a write to the store may affect. Pure.

A manager may have thousands of sessions, and most writes concern few of them. So after each write,
only the sessions of the affected nodes compute their assignments again.

Including an unaffected node only costs a needless computation. Missing an affected node would leave
it with an old value, or with a file that it must no longer have. So a node counts as affected
whenever one of its tasks depends on a changed record.

There is one exception, for speed. If a secret that is on many nodes changes, each task's files
before and after the change are compared. Often most files stay the same, for example when a staged
rollout starts.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from strongroom.cluster.control.rules.recovery.restored import DISCARDED
from strongroom.cluster.dispatcher.assignments import files_of
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.store.indexes import RolloutHolds, nodes_moved
from strongroom.cluster.store.records import services
from strongroom.cluster.store.records.deliveries import ReceiptRecord, RolloutRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View, ViewChange

FEW_TASKS: Final = 64
"""The number of tasks up to which a changed secret simply affects all nodes that use it.

With more tasks, it pays to compare each task's files before and after the change.
"""
_RESTRICTING: Final = frozenset({Kind.SERVICE, Kind.SECRET, Kind.ROLLOUT})
"""The record types that help decide where a service's files are allowed.

A node may still have the files of a task that has moved away. When such a record changes, the
manager checks again whether the node may keep them.
"""
_ASSIGNING: Final = frozenset(
    {Kind.TASK, Kind.RECEIPT, Kind.SERVICE, Kind.SECRET, Kind.NODE, Kind.ROLLOUT}
)
"""The kinds of record that determine which files a node must have."""


def affected_nodes(
    view: View, change: ViewChange, has_lost_files: Callable[[NodeId], bool]
) -> Iterator[tuple[Kind, set[NodeId]]]:
    """Yield (type of a changed record, ids of the nodes that it may affect) for `change`.

    The function `has_lost_files` tells whether a node has versions that were lost in a restore. Any
    change to a secret could replace such a version. So that node is affected whenever one of its
    secrets changes.
    """
    compared: set[str | None] = set()
    rollouts: list[tuple[Record | None, Record | None]] = []
    for kind, record_id, before, after in change.changed:
        if kind not in _ASSIGNING:
            continue
        record = after or before
        # A receipt follows from an assignment, and changes none. The exception is the one by which
        # an operator discards a file that a restore lost.
        if isinstance(record, ReceiptRecord) and record.service_id != DISCARDED:
            continue
        if isinstance(record, RolloutRecord):
            rollouts.append((before, after))
        elif (nodes := _compare_files(view, change, before, after, has_lost_files)) is not None:
            compared.add(record_id)
            yield kind, nodes
        else:
            yield kind, {*_nodes_of(view, before), *_nodes_of(view, after)}
    # Last, because the comparison of a secret's files has covered that secret's rollouts.
    for before, after in rollouts:
        if (
            isinstance(rollout := after or before, RolloutRecord)
            and rollout.secret_id not in compared
        ):
            yield Kind.ROLLOUT, set(_nodes_released(view, before, after))
    if with_former_tasks := set(_nodes_with_former_tasks(view, change)):
        yield Kind.TASK, with_former_tasks


def _nodes_with_former_tasks(view: View, change: ViewChange) -> Iterator[NodeId]:
    """Yield the nodes that must check a former task again after `change`.

    A former task was moved while its node was down. The old node is included, because it may still
    have the files. So are the nodes that run the service now, because any of them may have taken
    over.
    """
    histories: list[Record | None] = []
    for kind, record_id, before, after in change.changed:
        if kind is Kind.TASK_HISTORY:
            histories += before, after
        elif kind is Kind.NODE_STATUS:
            histories += (
                stored.record for stored in view.histories_with_former_task_of(NodeId(record_id))
            )
    with_files = view.histories_with_retained_files()
    if with_files and any(entry.kind in _RESTRICTING for entry in change.changed):
        yield from (
            ended.node_id for stored in with_files for ended in stored.record.open_former_tasks()
        )
    for history in histories:
        if isinstance(history, services.TaskHistoryRecord):
            former_tasks = [
                ended
                for ended in history.open_former_tasks()
                if ended.files_state is not services.FormerTaskState.ABSENT
            ]
            tasks = view.tasks_of_service(ServiceId(history.id)) if former_tasks else ()
            yield from (ended.node_id for ended in former_tasks)
            yield from (task.record.node_id for task in tasks)


def _compare_files(
    view: View,
    change: ViewChange,
    before: Record | None,
    after: Record | None,
    has_lost_files: Callable[[NodeId], bool],
) -> set[NodeId] | None:
    """Return the nodes whose files really change when a secret's record changes.

    `before` and `after` are the old and the new record. Returns None if the files were not
    compared. Every node that depends on the record then counts as affected. The comparison is
    skipped if:

    - the change is not an update of a secret;
    - at most `FEW_TASKS` tasks use the secret, so that little work would be saved;
    - the secret is confined or has new labels, which can affect more than its files;
    - the store has damaged records.
    """
    if not (isinstance(before, SecretRecord) and isinstance(after, SecretRecord)) or view.faults:
        return None
    if before.confined_to or after.confined_to or before.labels != after.labels:
        return None
    secret_id = SecretId(after.id)
    tasks = [
        (task.record, service.record)
        for service in view.services_referring_to(secret_id)
        for task in view.tasks_of_service(ServiceId(service.record.id))
    ]
    if len(tasks) <= FEW_TASKS:
        return None
    then, now = _holds_before(view, change, secret_id), view.holds
    # Tasks with the same service, spec and versions have the same files, so each such group is
    # compared once.
    differs: dict[tuple[str, int | None, int | None, int | None], bool] = {}
    nodes: set[NodeId] = set()
    for task, service in tasks:
        earlier, old, new = (
            now.spec(task),
            then.version(task, secret_id),
            now.version(task, secret_id),
        )
        key = (service.id, None if earlier is None else earlier.number, old, new)
        if key not in differs:
            spec = service.spec if earlier is None else earlier.spec
            differs[key] = _list_files(spec, before, old) != _list_files(spec, after, new)
        if differs[key] or has_lost_files(task.node_id):
            nodes.add(task.node_id)
    return nodes


def _list_files(
    spec: services.ServiceSpec, secret: SecretRecord, earlier: VersionNumber | None
) -> list[object]:
    references = (ref for ref in spec.references if ref.secret_id == secret.id)
    return [file for ref in references for file in files_of(ref, secret, ref.version or earlier)]


def _holds_before(view: View, change: ViewChange, secret_id: SecretId) -> RolloutHolds:
    """Return the old versions of a secret that tasks had to keep, just before `change`.

    During a rollout, a task keeps an old version until its turn. `view.holds` gives the same
    information for the time after `change`.
    """
    rollouts: dict[str, Record | None] = {s.record.id: s.record for s in view.rollouts.values()}
    # A rollout may change twice in one listing; its first change has the state before.
    rollouts |= {
        entry.id: entry.before for entry in reversed(change.changed) if entry.kind is Kind.ROLLOUT
    }
    return RolloutHolds(
        rollout
        for rollout in rollouts.values()
        if isinstance(rollout, RolloutRecord) and rollout.secret_id == secret_id
    )


def _nodes_released(view: View, before: Record | None, after: Record | None) -> Iterable[NodeId]:
    """Yield the nodes whose tasks start or stop waiting for their turn in a rollout.

    `before` and `after` are the rollout's record before and after a write.
    """
    then = before if isinstance(before, RolloutRecord) else None
    now = after if isinstance(after, RolloutRecord) else None
    rollout = now or then
    if rollout is None:
        return
    nodes, affects_all_tasks = nodes_moved(then, now)
    yield from nodes
    if affects_all_tasks:
        changed = (rollout.secret_id, view.secrets), (rollout.service_id, view.services)
        for record_id, table in changed:
            stored = table.get(record_id) if record_id is not None else None
            yield from _nodes_of(view, stored.record if stored is not None else None)


def _nodes_of(view: View, record: Record | None) -> Iterable[NodeId]:
    """Return the nodes whose assignments may depend on a record."""
    match record:
        case services.TaskRecord(node_id=node_id):
            yield node_id
        case ReceiptRecord(node_id=node_id):
            yield node_id
        case services.ServiceRecord(id=service_id):
            yield from (
                task.record.node_id for task in view.tasks_of_service(ServiceId(service_id))
            )
        case SecretRecord(id=secret_id, confined_to=confined_to):
            if confined_to:  # a failed update may have left it where no spec refers to it
                receipts = (
                    stored.record for stored in view.receipts_of_secret(SecretId(secret_id))
                )
                yield from (receipt.node_id for receipt in receipts if receipt.dropped_at is None)
            for service in view.services_referring_to(SecretId(secret_id)):
                yield from (
                    task.record.node_id
                    for task in view.tasks_of_service(ServiceId(service.record.id))
                )
        case Record(id=record_id) if record.kind is Kind.NODE:
            yield NodeId(record_id)
        case _:
            return
