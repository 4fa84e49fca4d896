"""Redacts what a rollout says about services that are hidden from the reader. Pure.

Whoever may see a secret may see its rollouts, but not always every service that uses the secret.
The agent's error for a hidden service is free text: it can name the service's other secrets, its
configs and its containers. No filter could find every name in it, so the whole text is replaced.
The reader still learns on which node a task failed, and whether a health check was the cause.

    stored   billing on n1: cannot render app.conf: secret stripe has no value for ...
    shown    another team's service on n1: its agent reports an error

Only ids and codes decide. The stored text of the reason is never shown to such a reader, who gets
one that is made from the redacted causes.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.protocol.notices import FAILURE_SENTENCES, UNHEALTHY
from strongroom.cluster.protocol.task_states import Failure, Stop
from strongroom.cluster.store.records import deliveries

_GENERIC: Final = {**FAILURE_SENTENCES, Failure.UNHEALTHY: UNHEALTHY}


def hide_error(task: deliveries.RolloutTarget | deliveries.NamedTask) -> str:
    """Return a task's error message, with any free text from the agent made generic."""
    failure = task.failure or Failure.FILES_FAILED
    return task.error and _GENERIC.get(failure, "its agent reports an error")


def redact_causes(
    rollout: deliveries.RolloutRecord, may_see: Callable[[ServiceId], bool], *, is_owner: bool
) -> list[deliveries.StopCause]:
    """Return a rollout's causes, without the names and errors of the services that are hidden.

    Only the secret's owner can overrule another team's service, so nobody else is told how.
    """

    def redact(task: deliveries.NamedTask) -> deliveries.NamedTask:
        if may_see(task.service_id):
            return task
        return msgspec.structs.replace(
            task, service="another team's service", error=hide_error(task)
        )

    if rollout.reason and not rollout.causes:
        return [deliveries.StopCause(Stop.UNRECOGNISED)]
    return [
        msgspec.structs.replace(cause, tasks=tuple(map(redact, cause.tasks)))
        for cause in rollout.causes
        if is_owner or cause.code is not Stop.STOPPED_BY_OTHERS
    ]
