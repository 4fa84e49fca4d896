"""Redacts a rollout's error messages about services that are hidden from the reader. Pure.

Whoever may see a secret may see its rollouts, but not always every service that uses the secret.
The agent's error for a hidden service is free text: it can name the service's other secrets, its
configs and its containers. No filter could find every name in it, so the whole text is replaced.
The reader still learns on which node a task failed, and whether a health check was the cause.

    stored   billing on n1: cannot render app.conf: secret stripe has no value for ...
    shown    another team's service on n1: its agent reports an error
"""

import re
from collections.abc import Collection
from typing import Final

from strongroom.cluster.control.rules.secrets.ownership import STOPPED_BY_OTHERS
from strongroom.cluster.protocol.notices import FAILURE_SENTENCES, UNHEALTHY, read_failure
from strongroom.cluster.protocol.task_states import Failure

_GENERIC: Final = {**FAILURE_SENTENCES, Failure.UNHEALTHY: UNHEALTHY}

# A reason is stored as one text, in which "; " separates the parts and may also occur inside an
# error. So an error lasts until a part begins in one of the ways in which managers begin one.
_FAILURE: Final = r"((?:the way back failed: )?([a-z0-9-]+) on (?:{nodes}): )(.*)"
_OTHER_PART: Final = re.compile(
    rf"and \d+ more$|left behind: |not back yet: |it cannot be rolled back: |{STOPPED_BY_OTHERS}$"
)


def hide_error(error: str) -> str:
    """Return a task's error message, with any free text from the agent made generic."""
    return error and _GENERIC.get(read_failure(error), "its agent reports an error")


def hide_errors_in(reason: str, visible_services: Collection[str], nodes: str) -> str:
    """Redact `reason`, the message that says why a rollout stopped.

    Agents' error texts are hidden for all services except `visible_services`. `nodes` is a regular
    expression that matches the names of the rollout's nodes.
    """
    failure_part = re.compile(_FAILURE.format(nodes=nodes), re.DOTALL)
    shown = []
    is_hiding = False
    for part in reason.split("; "):
        if failure := failure_part.fullmatch(part):
            task, service, error = failure.groups()
            is_hiding = service not in visible_services
            shown.append(task + hide_error(error) if is_hiding else part)
        elif _OTHER_PART.match(part) or not is_hiding:
            is_hiding = False
            shown.append(part)
    return "; ".join(shown)
