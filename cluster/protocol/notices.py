"""The notices of agents that managers and commands act on; any other is only shown.

A notice says why a task's programs do not use its present files yet. These texts are sent and
stored, so they never change. Source: docs/design/internals.md#notifications.
"""

from typing import Final

COMMAND_RUNS: Final = "the on-change command has not ended yet"
SIGNAL_WAITS: Final = "a container does not handle its volume's signal yet"
RESTARTING: Final = "the program has not finished its restart"
RESTART_FAILED: Final = "the program failed after its restart"

UNDER_WAY: Final = frozenset({COMMAND_RUNS, SIGNAL_WAITS, RESTARTING})


def failure_in(notice: str) -> str:
    """Return a notice if it reports a failure, else ""."""
    return "" if notice in UNDER_WAY else notice
