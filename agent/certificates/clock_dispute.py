"""Finds out whose clock is wrong when a manager's certificates do not fit this node's date (pure).

The node cannot tell from one manager, so it asks the others. If one of them issues a certificate
that fits, the dispute is over. If none does, the node's own clock is probably wrong, and it must
not go without certificates for that. Times are CLOCK_BOOTTIME seconds. Source: ADR 0007.
"""

import math
from typing import Final

SEARCH_S: Final = 10.0
"""How long the node waits for the other managers, some of which may be down."""
LONGEST_PAUSE_S: Final = 600.0


def lengthen(pause_s: float, longest_s: float = LONGEST_PAUSE_S) -> float:
    """Return the next pause of a backoff: 1, 4, 16 seconds and so on, up to `longest_s`."""
    return min(max(4 * pause_s, 1.0), longest_s)


class ClockDispute:
    """The managers whose clocks have differed since the last certificate that fitted."""

    def __init__(self) -> None:
        self.end()

    def end(self) -> None:
        """Reset the dispute, because a certificate fits or this node's clock was set."""
        self._differing: set[str] = set()
        self._to_leave: str | None = None
        self._has_asked_all = False
        self._search_ends_s = math.inf
        self._pause_s = self._next_move_s = 0.0

    def note(self, manager_id: str, managers: int, now_s: float) -> bool:
        """Record that a manager's clock differs; return whether that is new.

        `managers`: the number of managers in the cluster.
        """
        is_new = manager_id not in self._differing
        self._differing.add(manager_id)
        self._to_leave = manager_id if managers > 1 else None
        self._has_asked_all = len(self._differing) >= managers
        self._search_ends_s = min(self._search_ends_s, now_s + SEARCH_S)
        return is_new

    def take_move(self, manager_id: str, now_s: float) -> bool:
        """Return whether to leave the present manager now. The caller must do so."""
        if manager_id != self._to_leave or now_s < self._next_move_s:
            return False
        self._to_leave, self._pause_s = None, lengthen(self._pause_s)
        self._next_move_s = now_s + self._pause_s
        return True

    def has_searched(self, now_s: float) -> bool:
        """Return whether all managers were asked, or the time for asking them is over."""
        return self._has_asked_all or now_s >= self._search_ends_s

    @property
    def is_outvoted(self) -> bool:
        """Whether there are several managers, and all of them differ from this node."""
        return self._has_asked_all and len(self._differing) > 1
