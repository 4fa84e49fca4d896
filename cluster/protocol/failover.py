"""Chooses which manager to try next when a request fails."""

from collections.abc import Sequence


class Failover:
    """The order in which one request tries the managers' addresses.

    Each attempt goes to the first reachable address after the address that failed last.
    """

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.order = tuple(endpoints)
        """The addresses in the order in which the current attempt tries them."""
        self.reached = ""
        """The address that got the present attempt; empty if none did."""
        self.passed = 0
        """The total number of times that any address has failed or was unreachable."""

    @property
    def untried(self) -> tuple[str, ...]:
        """The addresses that have not been tried yet."""
        return self.order[: max(len(self.order) - self.passed, 0)]

    def note_reached(self, endpoint: str) -> None:
        """Note which address gets the present attempt."""
        self.reached = endpoint

    def move_on(self, known: Sequence[str] = ()) -> None:
        """Reorder the addresses after a failed attempt; new addresses in `known` come first."""
        count = self.order.index(self.reached) + 1 if self.reached else len(self.order)
        learnt = (endpoint for endpoint in known if endpoint not in self.order)
        self.passed += count if self.reached else len(self.untried) or count
        self.order = (*learnt, *self.order[count:], *self.order[:count])
        self.reached = ""
