"""Determines whose clock is wrong when this node and a manager disagree about the time.

Clock skew makes a manager's new certificates look too old or not yet valid on this node. The node
then requests a certificate from the other managers. If any of them issues an acceptable
certificate, the problem is solved. Otherwise the node's own clock is probably wrong, and the node
must accept certificates despite their dates.

This module does no IO. Times are CLOCK_BOOTTIME seconds. Source: ADR 0007.
"""

import math
from typing import Final

SEARCH_S: Final = 10.0
"""The time limit for finding a manager whose clock agrees with this node's clock.

A limit is needed because some managers may be down.
"""
LONGEST_PAUSE_S: Final = 600.0


def lengthen(pause_s: float, longest_s: float = LONGEST_PAUSE_S) -> float:
    """Return the next pause of a backoff: 1, 4, 16 seconds and so on, up to `longest_s`."""
    return min(max(4 * pause_s, 1.0), longest_s)


class ClockDispute:
    """Tracks the managers whose clocks disagree with this node's clock.

    The state is reset when a certificate with acceptable dates arrives.
    """

    def __init__(self) -> None:
        self.end()

    def end(self) -> None:
        """Forget all recorded clock skew.

        Call this when a certificate with acceptable dates arrives, or this node's clock is set.
        """
        self._differing: set[str] = set()
        self._to_leave: str | None = None
        self._has_asked_all = False
        self._search_ends_s = math.inf
        self._pause_s = self._next_move_s = 0.0

    def note(self, manager_id: str, managers: int, now_s: float) -> bool:
        """Record that a manager's clock disagrees with this node's clock.

        Returns True if that was not known before. `managers` is the number of managers in the
        cluster.
        """
        is_new = manager_id not in self._differing
        self._differing.add(manager_id)
        self._to_leave = manager_id if managers > 1 else None
        self._has_asked_all = len(self._differing) >= managers
        self._search_ends_s = min(self._search_ends_s, now_s + SEARCH_S)
        return is_new

    def take_move(self, manager_id: str, now_s: float) -> bool:
        """Return whether the agent should switch to another manager now, because of clock skew.

        `manager_id` is the current manager. If the result is True, the caller must switch. The
        delay between switches grows each time.
        """
        if manager_id != self._to_leave or now_s < self._next_move_s:
            return False
        self._to_leave, self._pause_s = None, lengthen(self._pause_s)
        self._next_move_s = now_s + self._pause_s
        return True

    def has_searched(self, now_s: float) -> bool:
        """Return whether the search for a manager that agrees with this node's clock is over.

        The search ends when all managers have been tried, or after `SEARCH_S` seconds.
        """
        return self._has_asked_all or now_s >= self._search_ends_s

    @property
    def is_outvoted(self) -> bool:
        """Whether there are several managers, and all disagree with this node about the time."""
        return self._has_asked_all and len(self._differing) > 1
