"""The agents' notices that managers and commands interpret; other notices are only displayed.

A notice says why a task's programs do not use its present files yet. It can have several parts.
These texts are sent and stored, so they never change. Source:
docs/design/internals.md#notifications.
"""

from typing import Final

COMMAND_RUNS: Final = "the on-change command has not ended yet"
SIGNAL_WAITS: Final = "a container does not handle its volume's signal yet"
RESTARTING: Final = "the program has not finished its restart"
RESTART_FAILED: Final = "the program failed after its restart"
UNPROVEN: Final = "the restarted program has run only for a short time"
"""The notice that a restarted program has the current files, but may still fail with them.

Only rollouts use it.
"""
OLD_ENVIRONMENT: Final = "the old value is still in the environment of"
"""The start of the notice that lists the programs whose environment has an old value."""
RESTART_ADVICE: Final = "restart it, or use `exec --restart-on-change`"
"""The advice that follows an `OLD_ENVIRONMENT` notice."""
NOT_RESTARTED: Final = "a container was not restarted"
"""The notice that a container was not restarted; the volume's report has the reason."""

UNDER_WAY: Final = frozenset({COMMAND_RUNS, SIGNAL_WAITS, RESTARTING})
_SEPARATOR: Final = "; "


def join_notices(*parts: str) -> str:
    """Join the non-empty parts into one notice."""
    return _SEPARATOR.join(filter(None, parts))


def parts_of(notice: str) -> list[str]:
    """Return the parts of a notice."""
    return notice.split(_SEPARATOR)


def outstanding_in(notice: str) -> str:
    """Return the parts of a notice that are under way or have failed."""
    return join_notices(*(part for part in parts_of(notice) if part != UNPROVEN))


def failure_in(notice: str) -> str:
    """Return the parts of a notice that report a failure."""
    return join_notices(*(part for part in parts_of(notice) if part not in {*UNDER_WAY, UNPROVEN}))


def owes_notification(notice: str) -> bool:
    """Return whether a signal, a command or a request to restart a container has yet to succeed."""
    return not all(
        part in {RESTARTING, RESTART_FAILED, UNPROVEN}
        or part.startswith(OLD_ENVIRONMENT)
        or RESTART_ADVICE.startswith(part)  # managers cut a long notice
        for part in parts_of(notice)
    )


def start_failure_in(notice: str) -> str:
    """Return a notice's failure if a program has not started with the present files, else ""."""
    failure = failure_in(notice)
    return failure if failure.startswith((RESTART_FAILED, OLD_ENVIRONMENT)) else ""
