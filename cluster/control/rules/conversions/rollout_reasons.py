"""Gives causes to the rollouts whose reason store formats up to 8 have only as text. Pure.

In that text, "; " separates the parts, and may also occur inside an agent's error. A part that is
not exactly one of the old sentences may thus belong to any service. It becomes `UNRECOGNISED`, and
only admins and auditors see it, in the unchanged text.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from strongroom.cluster.protocol.notices import read_failure
from strongroom.cluster.protocol.task_states import Stop
from strongroom.cluster.store.records.deliveries import NamedTask, RolloutRecord, StopCause
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View

_ORDERS: Final = {"paused": Stop.PAUSED_BY_OPERATOR, "taken back": Stop.TAKEN_BACK_BY_OPERATOR}
_LISTS: Final = {"left behind": Stop.LEFT_BEHIND, "not back yet": Stop.NOT_BACK}
_MORE: Final = re.compile(r"and (\d{1,9}) more")
_BY_OTHERS: Final = "a service of another team stopped it"
_OVERRULE: Final = "; to overrule that, first run `strongroom secret update {} --owner-decides`"


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each rollout that has a reason, but no causes."""
    for stored in view.rollouts.intact():
        if (rollout := stored.record).reason and not rollout.causes:
            causes = _read_reason(rollout, _find_tasks(view, rollout))
            yield (Replace(stored, msgspec.structs.replace(rollout, causes=causes)),)


def _find_tasks(view: View, rollout: RolloutRecord) -> dict[str, NamedTask]:
    """Return the rollout's tasks by the words that name them, such as "web on n1"."""
    tasks = (
        NamedTask(target.service_id, service.record.name, node.record.name)
        for target in rollout.targets
        if (service := view.services.get_intact(target.service_id))
        if (node := view.nodes.get_intact(target.node_id))
    )
    return {f"{task.service} on {task.node}": task for task in tasks}


def _read_reason(rollout: RolloutRecord, tasks: Mapping[str, NamedTask]) -> tuple[StopCause, ...]:
    parts = rollout.reason.replace(_OVERRULE.format(rollout.name), "").split("; ")
    causes = [_read_part(part, tasks) for part in parts]
    # Only the first part cannot be the rest of an agent's error.
    order, _, operator = parts[0].partition(" by ")
    if order in _ORDERS:
        causes[0] = StopCause(_ORDERS[order], detail=operator)
    unknown = [StopCause(Stop.UNRECOGNISED)] if None in causes else []
    return (*filter(None, causes), *unknown)


def _read_part(part: str, tasks: Mapping[str, NamedTask]) -> StopCause | None:
    if part == _BY_OTHERS:
        return StopCause(Stop.STOPPED_BY_OTHERS)
    if more := _MORE.fullmatch(part):
        return StopCause(Stop.TASKS_FAILED, more=int(more[1]))
    head, _, rest = part.partition(": ")
    if head in _LISTS:
        names = rest.split(", ")
        count = int(more[1]) if (more := _MORE.fullmatch(names[-1])) else 0
        named = [tasks.get(name) for name in (names[:-1] if more else names)]
        return None if None in named else StopCause(_LISTS[head], tuple(filter(None, named)), count)
    code = Stop.TASKS_FAILED
    if head == "the way back failed":
        code, (head, _, rest) = Stop.ROLLBACK_FAILED, rest.partition(": ")
    if head not in tasks:
        return None
    failed = msgspec.structs.replace(tasks[head], error=rest, failure=read_failure(rest))
    return StopCause(code, (failed,))
