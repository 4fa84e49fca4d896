"""Records a run under plain `exec` for a service whose restart has failed.

The agent holds such a failure until it sees a program work. A plain `exec` normally writes no
record, so that it starts fast. Standard library only. Source: docs/design/internals.md#restarts.
"""

import signal
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from strongroom.agent.programs.launch import Launch
from strongroom.agent.programs.restart import PROOF_S
from strongroom.agent.programs.starts import StartRecord

_STOPS: Final = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP})


def run_observed(
    launch: Launch, run: Callable[[Launch], int], record: StartRecord, stamps: Mapping[str, str]
) -> int:
    """Run a program once, and record how it ended. `stamps` identifies the files that it got."""
    with closing(_StopWatch(record)) as watch:
        code = run(launch._replace(watches=(*launch.watches, watch)))
        # A program that is told to stop may exit with 0 before it has tried its password.
        if not watch.was_stopped:
            record.save("crashed" if code else "succeeded", stamps)
        return code


@dataclass(eq=False)
class _StopWatch:
    """Notices that a user stops the program, and keeps the record out of the sandbox."""

    record: StartRecord
    was_stopped: bool = False
    period_s = PROOF_S
    is_idle = True

    def look(self, _child: int) -> None:
        """Do nothing: the agent times the run."""

    def note_signal(self, number: int) -> None:
        """Record a signal sent to `exec`."""
        self.was_stopped |= number in _STOPS

    def close(self) -> None:
        """Close the record's descriptor, which leads to the host's run directory."""
        self.record.close()
