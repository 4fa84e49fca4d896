"""Records why a rollout has stopped, and puts that into words. Pure.

The reason names services, and quotes their agents. Readers may see different parts of it
(`visibility`), and rotations and commands act on it. So it is stored as a list of *causes*, each
with a code and the tasks that it concerns. The text is made from that list, and is never read.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from strongroom.cluster.control.rules.rollouts.rollouts import Facts
from strongroom.cluster.control.rules.secrets.ownership import describe_overruling
from strongroom.cluster.protocol.task_states import Stop
from strongroom.cluster.store.records import deliveries

_NAMED: Final = 3
"""The maximum number of tasks in a cause. The others' errors are in `RolloutTarget.error`."""


def of_tasks(
    code: Stop, targets: Sequence[deliveries.RolloutTarget], facts: Facts
) -> tuple[deliveries.StopCause, ...]:
    """Return the one cause that names `targets`, or none if there are no targets."""
    named = tuple(_name_task(target, facts) for target in targets[:_NAMED])
    return (deliveries.StopCause(code, named, len(targets) - len(named)),) if named else ()


def with_state(
    rollout: deliveries.RolloutRecord,
    state: deliveries.RolloutState,
    causes: Sequence[deliveries.StopCause],
) -> deliveries.RolloutRecord:
    """Return a copy of `rollout` in `state`, with `causes` and their text as its reason."""
    reason = describe(rollout.name, causes)
    return msgspec.structs.replace(rollout, state=state, causes=tuple(causes), reason=reason)


def with_more(
    rollout: deliveries.RolloutRecord,
    state: deliveries.RolloutState,
    causes: Sequence[deliveries.StopCause],
) -> deliveries.RolloutRecord:
    """Return a copy of `rollout` in `state`, with `causes` added to those that it has."""
    # The text is extended, because the causes of a converted one do not have all of it.
    reason = "; ".join(filter(None, (rollout.reason, describe(rollout.name, causes))))
    return msgspec.structs.replace(
        rollout, state=state, causes=(*rollout.causes, *causes), reason=reason
    )


def describe(name: str, causes: Iterable[deliveries.StopCause]) -> str:
    """Return the text of `causes`, for a rollout of the secret or service `name`."""
    return "; ".join(_describe(name, cause) for cause in causes)


def _describe(name: str, cause: deliveries.StopCause) -> str:
    more = [f"and {cause.more} more"] if cause.more else []
    places = ", ".join([*(f"{task.service} on {task.node}" for task in cause.tasks), *more])
    errors = "; ".join([*(f"{t.service} on {t.node}: {t.error}" for t in cause.tasks), *more])
    texts = {
        Stop.PAUSED_BY_OPERATOR: f"paused by {cause.detail}",
        Stop.TAKEN_BACK_BY_OPERATOR: f"taken back by {cause.detail}",
        Stop.TASKS_FAILED: errors,
        Stop.STOPPED_BY_OTHERS: describe_overruling(name),
        Stop.LEFT_BEHIND: f"left behind: {places}",
        Stop.ROLLBACK_FAILED: f"the way back failed: {errors}",
        Stop.NOT_BACK: f"not back yet: {places}",
        Stop.CANNOT_ROLL_BACK: f"it cannot be rolled back: {cause.detail}",
        Stop.UNRECOGNISED: "further details are shown only to admins and auditors",
    }
    return texts[cause.code]


def _name_task(target: deliveries.RolloutTarget, facts: Facts) -> deliveries.NamedTask:
    service = facts.service.get(target.service_id)
    return deliveries.NamedTask(
        target.service_id,
        service.name if service is not None else target.service_id,
        facts.names.get(target.node_id, target.node_id),
        target.error,
        target.failure,
    )
