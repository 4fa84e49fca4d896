"""Shares a fixed number of slots for connections, requests or streams fairly between clients.

A client may take another slot only while it has fewer slots than remain free. So a few busy clients
cannot take all slots (dynamic thresholds, Choudhury and Hahne, 1998).

Some slots can be reserved for admins, so that they can still remove a client that overloads the
manager.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.protocol.errors import TooManyRequests


@dataclass(slots=True)
class FairSlots:
    """A concurrency limit that is shared fairly between clients.

    Usage is counted per identity and not per certificate, because one identity can have many
    certificates.
    """

    total: int
    reserved: int = 0
    """The number of slots that only preferred clients, such as admins, may use."""
    each: int = sys.maxsize
    """The maximum number of slots that one client may use, regardless of how many are free."""
    _taken: dict[str, int] = field(default_factory=dict)
    _together: int = 0
    _plain: int = 0
    """The number of slots in use by ordinary clients, which cannot use the reserved slots."""

    def take(self, who: str, *, preferred: bool = False) -> bool:
        """Take a slot for a client, or return False if the client has used up its share."""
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
        """Take a slot for an operator, and return a function that releases the slot.

        Admins may use the reserved slots. Raises TooManyRequests, with `busy` as the message, if
        the operator can get no slot.
        """
        who, preferred = principal.name, principal.role in {Role.ADMIN, Role.LOCAL_ROOT}
        if not self.take(who, preferred=preferred):
            raise TooManyRequests(busy)
        return lambda: self.free(who, preferred=preferred)

    @contextmanager
    def occupy(self, principal: Principal, busy: str) -> Iterator[None]:
        """Hold a slot for an operator while the `with` block runs.

        Raises TooManyRequests, with `busy` as the message, if the operator can get no slot.
        """
        release = self.acquire(principal, busy)
        try:
            yield
        finally:
            release()

    def of(self, who: str) -> int:
        """Return how many slots an identity has."""
        return self._taken.get(who, 0)
