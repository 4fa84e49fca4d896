"""The time at which a command stops waiting for a change that it has stored.

A command can wait in several phases: for many rollouts, and then for restarted programs. Each
request also has its own timeout and retries. With a frozen manager, these would add up to far more
than `--timeout`. So all phases and all reads of a connection share one limit. Writes ignore it,
because a write that is cut short has an unknown outcome.
"""

import math
from typing import Final

from strongroom.cluster.host.system import Clock

OVERDUE_S: Final = 1.0
"""How long after the end a pending read is given up, so that another manager can be asked."""
GRACE_S: Final = 4.0
"""How long after the end a command may read, to report the last state."""


class WaitLimit:
    """The end of a command's wait. There is none until `begin` is called."""

    def __init__(self, clock: Clock) -> None:
        self._now_s = clock.monotonic_s
        self._end_s = math.inf
        self._is_final = False

    def begin(self, timeout_s: float, *, is_final: bool) -> float:
        """Begin a phase of the wait, and return the monotonic time at which that phase ends.

        A timeout that the user gave `is_final`: later phases end at the same time.
        """
        if not self._is_final:
            self._end_s, self._is_final = self._now_s() + timeout_s, is_final
        return self._end_s

    def note_response(self) -> None:
        """Let reads continue after a default timeout, for as long as managers respond."""
        if not self._is_final:
            self._end_s = max(self._end_s, self._now_s())

    @property
    def has_end(self) -> bool:
        """Whether a wait with a timeout has begun."""
        return self._end_s < math.inf

    @property
    def has_passed(self) -> bool:
        """Whether the wait has ended."""
        return self._now_s() >= self._end_s

    @property
    def read_timeout_s(self) -> float:
        """How long a read may take if it starts now; not positive once the grace is used up."""
        return self._end_s + (GRACE_S if self.has_passed else OVERDUE_S) - self._now_s()
