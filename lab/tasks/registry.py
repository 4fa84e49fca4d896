"""The list of all exercises, in teaching order. To add one, write its module and list it here."""

from strongroom.lab.tasks import (
    broken_rotation,
    git_history,
    in_the_environment,
    in_the_log,
    leaked_password,
    locked_quorum,
    move_it,
    never_revoked,
    power_loss,
    restore,
    rotate,
    stolen_node,
    tampered_record,
    too_much,
    who_had_it,
)
from strongroom.lab.tasks.leaks import (
    ci_log,
    decoy_key,
    error_page,
    kubernetes_manifest,
    source_map,
)
from strongroom.lab.tasks.task import Task
from strongroom.lab.terminal.shell import LabError

TASKS = (
    leaked_password.TASK,
    git_history.TASK,
    in_the_environment.TASK,
    in_the_log.TASK,
    never_revoked.TASK,
    ci_log.TASK,
    source_map.TASK,
    kubernetes_manifest.TASK,
    error_page.TASK,
    decoy_key.TASK,
    move_it.TASK,
    rotate.TASK,
    who_had_it.TASK,
    broken_rotation.TASK,
    too_much.TASK,
    stolen_node.TASK,
    power_loss.TASK,
    restore.TASK,
    tampered_record.TASK,
    locked_quorum.TASK,
)


def task_named(name: str) -> Task:
    """Return the exercise with this name, or raise LabError with the valid names."""
    for task in TASKS:
        if task.name == name:
            return task
    names = ", ".join(task.name for task in TASKS)
    raise LabError(f"there is no exercise {name!r}; there are {names}")
