"""Describes a task's state in words, for the command line and the web page."""

from typing import Final

from strongroom.cluster.protocol.api.services import Task
from strongroom.cluster.protocol.task_states import State

_SEVERITIES: Final[dict[str, str]] = {
    State.HEALTHY: "good",
    State.FILES_IN_PLACE: "good",
    State.CERTIFICATE_INVALID: "warn",
    State.NOT_RUN: "warn",
    State.STARTING: "warn",
    State.WAITS_FOR_FILES: "warn",
}


def describe_state(task: Task) -> tuple[str, str]:
    """Return a task's state and its severity, such as ("restart failed", "bad")."""
    if task.get("desired_state", "running") != "running":
        return task["desired_state"], "warn"
    state = task.get("state") or _infer_state(task)
    return state.replace("_", " "), _SEVERITIES.get(state, "bad")


def _infer_state(task: Task) -> str:
    """Return the state of a task whose manager, of release 0.7.0 or earlier, reports none."""
    if task.get("node_state", "ready") != "ready":
        return f"node_{task['node_state']}"
    if task.get("error") or task.get("health") == "unhealthy":
        return "failing" if task.get("error") else State.UNHEALTHY
    is_behind = any(
        file.get("version_mounted") != file.get("version_desired") for file in task["references"]
    )
    if is_behind or task.get("spec_number") is None:
        return State.WAITS_FOR_FILES
    return State.HEALTHY if task.get("health") == "healthy" else State.FILES_IN_PLACE
