"""The states of a manager."""

from enum import StrEnum


class State(StrEnum):
    """A manager's lifecycle state, as shown in `strongroom status`, health checks and logs."""

    EMPTY = "empty"
    LOCKED = "locked"
    STARTING = "starting"
    WAITING = "waiting"
    """Upgraded and unlocked. Its etcd votes, but only the older managers serve."""
    SERVING = "serving"
    MIGRATING = "migrating"
    RECOVERING = "recovering"
    FAILED = "failed"
