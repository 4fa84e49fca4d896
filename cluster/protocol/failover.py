"""The order in which the attempts of one request go to the managers."""

from collections.abc import Sequence


class Failover:
    """Each attempt goes to the first reachable address after the one that failed last."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.order = tuple(endpoints)
        """For the present attempt."""
        self.reached = ""
        """The address that got the present attempt; empty if none did."""
        self.passed = 0
        """How often an address has failed or could not be reached."""

    @property
    def untried(self) -> tuple[str, ...]:
        """The addresses that have not had their first turn."""
        return self.order[: max(len(self.order) - self.passed, 0)]

    def note_reached(self, endpoint: str) -> None:
        """Note which address gets the present attempt."""
        self.reached = endpoint

    def move_on(self, known: Sequence[str] = ()) -> None:
        """End an attempt that failed. `known` may have addresses that its response named."""
        count = self.order.index(self.reached) + 1 if self.reached else len(self.order)
        learnt = (endpoint for endpoint in known if endpoint not in self.order)
        self.passed += count if self.reached else len(self.untried) or count
        self.order = (*learnt, *self.order[count:], *self.order[:count])
        self.reached = ""
