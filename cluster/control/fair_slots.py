"""Shares a fixed number of slots between identities: connections, requests, streams.

An identity may take another slot while it has fewer than are free. So one identity gets at most
half of the slots and two get a third each, and a newcomer always finds a free one (dynamic
thresholds, Choudhury and Hahne, 1998). Some slots can be reserved for preferred identities: admins,
who can remove the others.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.protocol.errors import TooManyRequests


@dataclass(slots=True)
class FairSlots:
    """Counts slots by identity, not by certificate: an identity can have many certificates."""

    total: int
    reserved: int = 0
    """Slots reserved for preferred identities."""
    each: int = sys.maxsize
    """The most slots that one identity may have, however many are free."""
    _taken: dict[str, int] = field(default_factory=dict)
    _together: int = 0
    _plain: int = 0
    """Slots taken by identities that are not preferred."""

    def take(self, who: str, *, preferred: bool = False) -> bool:
        """Take a slot for an identity; return False if it already has its share."""
        own = self._taken.get(who, 0)
        free = self.total - self._together
        if not preferred:
            free = min(free, self.total - self.reserved - self._plain)
        if own >= free or own >= self.each:
            return False
        self._taken[who] = own + 1
        self._together += 1
        self._plain += not preferred
        return True

    def free(self, who: str, *, preferred: bool = False) -> None:
        """Release a slot. Pass the same value for `preferred` as to `take`."""
        self._together -= 1
        self._plain -= not preferred
        left = self._taken[who] - 1
        if left:
            self._taken[who] = left
        else:
            del self._taken[who]

    def acquire(self, principal: Principal, busy: str) -> Callable[[], None]:
        """Take a slot for an operator and return a function that releases it.

        Admins are preferred. Raises TooManyRequests with the text `busy`.
        """
        who, preferred = principal.name, principal.role in {Role.ADMIN, Role.LOCAL_ROOT}
        if not self.take(who, preferred=preferred):
            raise TooManyRequests(busy)
        return lambda: self.free(who, preferred=preferred)

    @contextmanager
    def occupy(self, principal: Principal, busy: str) -> Iterator[None]:
        """Hold a slot for an operator during a `with` block. Raises TooManyRequests."""
        release = self.acquire(principal, busy)
        try:
            yield
        finally:
            release()

    def of(self, who: str) -> int:
        """Return how many slots an identity has."""
        return self._taken.get(who, 0)
