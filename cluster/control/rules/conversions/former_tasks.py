"""Gives fields to what store formats up to 8 say only in words about a task that moved. Pure.

An ended task's reason said whether its node still needs the files, and a running task's reason said
which task it replaces.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store.records.services import EndedTask, FormerTaskState
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View

_STATES: Final = {
    "is down": FormerTaskState.ABSENT,
    "was down, and keeps the files for a running program": FormerTaskState.RUNNING,
    "was down, and keeps files that a program may use": FormerTaskState.UNKNOWN,
}


def find_histories(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each history with a task whose files may be needed, but has no state."""
    for stored in view.task_histories.intact():
        ended = tuple(map(_convert, stored.record.ended))
        if ended != stored.record.ended:
            yield (Replace(stored, msgspec.structs.replace(stored.record, ended=ended)),)


def find_replacements(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each task that replaces such a task. Run `find_histories` first."""
    for history in view.task_histories.intact():
        replaced = {
            f"in place of {ended.node_name}: node {ended.node_name} is down": ended.node_id
            for ended in history.record.open_former_tasks()
        }
        for stored in view.tasks_of_service(ServiceId(history.record.id)) if replaced else ():
            if stored.record.replaces is None and (node_id := replaced.get(stored.record.reason)):
                yield (Replace(stored, msgspec.structs.replace(stored.record, replaces=node_id)),)


def _convert(ended: EndedTask) -> EndedTask:
    state = _STATES.get(ended.reason.removeprefix(f"node {ended.node_name} "))
    return msgspec.structs.replace(ended, files_state=ended.files_state or state)
