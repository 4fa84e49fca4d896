"""The codes with which managers report how a task is doing. Later releases may add codes."""

from enum import StrEnum, auto
from typing import Final


class State(StrEnum):
    """The state of a task. If several apply, the task has the first of them."""

    NODE_DOWN = auto()
    NODE_UNKNOWN = auto()
    FILES_FAILED = auto()
    RESTART_FAILED = auto()
    NOT_NOTIFIED = auto()
    UNHEALTHY = auto()
    LACKS_ROOM = auto()
    CERTIFICATE_INVALID = auto()
    NOT_RUN = auto()
    NODE_UNRESPONSIVE = auto()
    """The agent has a session, but acknowledges nothing, so its last report may be outdated."""
    WAITS_FOR_FILES = auto()
    STARTING = auto()
    HEALTHY = auto()
    FILES_IN_PLACE = auto()
    """Nothing is known to be wrong, but no check says that a program runs."""


class Doubt(StrEnum):
    """Why a task's program is not known to work with the files that it has."""

    RESTART_FAILED = auto()
    RESTARTING = auto()
    UNPROVEN = auto()
    """The program was restarted so recently that it may still crash."""
    CHECK_FAILED = auto()
    CHECK_PENDING = auto()
    NOT_RUN = auto()
    """The program failed with earlier files, and has not run with these."""


RESTART_UNDER_WAY: Final = frozenset({Doubt.RESTARTING, Doubt.UNPROVEN})


class NoticeCode(StrEnum):
    """One part of an agent's notice. `notices` has the sentences."""

    RESTART_FAILED = auto()
    RESTARTING = auto()
    UNPROVEN = auto()
    NOT_RUN = auto()
    NOT_RESTARTED = auto()
    SIGNAL_WAITS = auto()
    COMMAND_RUNS = auto()
    OLD_ENVIRONMENT = auto()
    NOT_NOTIFIED = auto()
    """A signal or an on-change command has failed. Any unknown code counts as this one."""


class Failure(StrEnum):
    """Why a task has failed in a rollout."""

    FILES_FAILED = auto()
    RESTART_FAILED = auto()
    UNHEALTHY = auto()
    NO_FILES = auto()
    NO_HEALTH = auto()
    STILL_RESTARTING = auto()


PROGRAM_FAILURES: Final = frozenset({Failure.RESTART_FAILED, Failure.UNHEALTHY})
"""The failures of a task that has got its files."""
TIMEOUTS: Final = frozenset({Failure.NO_FILES, Failure.NO_HEALTH, Failure.STILL_RESTARTING})


class Stop(StrEnum):
    """One part of the reason why a rollout is paused, was rolled back, or is incomplete."""

    PAUSED_BY_OPERATOR = auto()
    TAKEN_BACK_BY_OPERATOR = auto()
    TASKS_FAILED = auto()
    STOPPED_BY_OTHERS = auto()
    """None of the failed tasks belongs to the secret's owner, who may overrule them."""
    LEFT_BEHIND = auto()
    ROLLBACK_FAILED = auto()
    NOT_BACK = auto()
    CANNOT_ROLL_BACK = auto()
    UNRECOGNISED = auto()
    """A text of an earlier release, which may be about any team's service."""


LEAST_LOADED: Final = "the least loaded node that fits"
"""The stored reason for a task's node, if nothing else decided."""
