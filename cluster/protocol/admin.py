"""The states of a manager."""

from enum import StrEnum


class State(StrEnum):
    """A manager's state, as `status`, health and the log name it."""

    EMPTY = "empty"
    LOCKED = "locked"
    STARTING = "starting"
    SERVING = "serving"
    MIGRATING = "migrating"
    RECOVERING = "recovering"
    FAILED = "failed"
