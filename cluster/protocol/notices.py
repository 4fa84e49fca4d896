"""Defines the notices that managers and commands need to recognise.

When a task's files change, its programs might not use the new files at once. The agent explains why
in a short text, the *notice*. A notice can have several parts, separated by semicolons. Agents also
send texts that are not defined here; those are meant only for display.

The texts are sent over the network and stored, so they must never change. Source:
docs/design/internals.md#notifications.
"""

from typing import Final

COMMAND_RUNS: Final = "the on-change command has not ended yet"
SIGNAL_WAITS: Final = "a container does not handle its volume's signal yet"
RESTARTING: Final = "the program has not finished its restart"
RESTART_FAILED: Final = "the program failed after its restart"
UNPROVEN: Final = "the restarted program has run only for a short time"
"""The notice for a program that was just restarted, and has yet to prove that it is stable.

The program already has the current files, so this is no failure. The notice only makes a rollout
wait, in case the program crashes.
"""
NOT_RUN: Final = "no program has worked since one failed"
"""The notice for a service whose restart has failed, while nothing says that it still would.

For example, the program is stopped and its files were replaced. No rollout waits for this, but the
last good versions of the service's secrets stay.
"""
OLD_ENVIRONMENT: Final = "the old value is still in the environment of"
"""The prefix of the status text that lists programs with an old secret in their environment."""
RESTART_ADVICE: Final = "restart it, or use `exec --restart-on-change`"
"""The advice that an agent adds when a program has an old secret in its environment."""
NOT_RESTARTED: Final = "a container was not restarted"
"""An agent's status text for a container that was not restarted after its files changed.

The agent sends the reason separately, in its VolumeReport.
"""

UNDER_WAY: Final = frozenset({COMMAND_RUNS, SIGNAL_WAITS, RESTARTING})
_DOUBTS: Final = frozenset({UNPROVEN, NOT_RUN})
_SEPARATOR: Final = "; "


def join_notices(*parts: str) -> str:
    """Join the non-empty `parts` with semicolons into one status text."""
    return _SEPARATOR.join(filter(None, parts))


def parts_of(notice: str) -> list[str]:
    """Split an agent's status text `notice` into its semicolon-separated parts."""
    return notice.split(_SEPARATOR)


def outstanding_in(notice: str) -> str:
    """Return the parts of `notice` that report unfinished or failed work.

    `UNPROVEN` and `NOT_RUN` are dropped, because the agent has nothing left to do for them.
    """
    return join_notices(*(part for part in parts_of(notice) if part not in _DOUBTS))


def failure_in(notice: str) -> str:
    """Return the parts of the status text `notice` that report a failure, or ""."""
    return join_notices(*(part for part in parts_of(notice) if part not in UNDER_WAY | _DOUBTS))


def owes_notification(notice: str) -> bool:
    """Return whether `notice` says that a service has yet to be notified of changed files.

    A notification is a signal, an on-change command, or a request to restart a container.
    """
    return not all(
        part in {RESTARTING, RESTART_FAILED, *_DOUBTS}
        or part.startswith(OLD_ENVIRONMENT)
        or RESTART_ADVICE.startswith(part)  # managers cut a long notice
        for part in parts_of(notice)
    )


def start_failure_in(notice: str) -> str:
    """Return the failure text in `notice` if a program did not start with its new secrets.

    That covers two cases:

    - The program failed after its restart.
    - The program was not restarted, so its environment still has an old value.

    Otherwise the result is "".
    """
    failure = failure_in(notice)
    return failure if failure.startswith((RESTART_FAILED, OLD_ENVIRONMENT)) else ""
