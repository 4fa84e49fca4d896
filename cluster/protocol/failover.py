"""Chooses which manager to try next when a request fails."""

from collections.abc import Sequence


class Failover:
    """Tracks the order in which the managers' addresses are tried for one request.

    After a failure, the next attempt starts with the address that follows the failed address.
    """

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.order = tuple(endpoints)
        """The managers' addresses, in the order in which the current attempt tries them."""
        self.reached = ""
        """The manager address that the current attempt connected to; empty if it has not."""
        self.passed = 0
        """How many addresses this request has passed over, because they failed.

        An address that fails twice counts twice.
        """

    @property
    def untried(self) -> tuple[str, ...]:
        """The managers' addresses that this request has not tried yet."""
        return self.order[: max(len(self.order) - self.passed, 0)]

    def note_reached(self, endpoint: str) -> None:
        """Record that the current attempt has connected to the manager at `endpoint`."""
        self.reached = endpoint

    def move_on(self, known: Sequence[str] = ()) -> None:
        """Prepare the next attempt: move the addresses that just failed to the end of `order`.

        An error response can name further managers. Pass all addresses known so far as `known`. Any
        new address among them is tried first.
        """
        count = self.order.index(self.reached) + 1 if self.reached else len(self.order)
        learnt = (endpoint for endpoint in known if endpoint not in self.order)
        self.passed += count if self.reached else len(self.untried) or count
        self.order = (*learnt, *self.order[count:], *self.order[:count])
        self.reached = ""
