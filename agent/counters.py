"""The counters and gauges behind the agent's metrics. They contain no names or secret values."""

from dataclasses import dataclass, field
from typing import Final

APPLY_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5)
"""The upper bounds of the histogram buckets for the time taken to update the services' files."""


@dataclass(slots=True)
class Counters:
    """The agent's event counters since it started. Timestamps are CLOCK_BOOTTIME seconds."""

    connected: int = 0
    """The number of connections opened to managers, including after certificate renewals."""
    lost: int = 0
    """The number of sessions with a manager that were lost or could not be opened."""
    lapsed: int = 0
    """How often files were wiped because their lease ended."""
    applied_at_s: float | None = None
    apply_total_s: float = 0.0
    apply_counts: list[int] = field(default_factory=lambda: [0] * (len(APPLY_S) + 1))
    """A histogram of how long it took to update the services' files.

    `APPLY_S` gives the upper bounds of the buckets. One extra bucket counts the slower updates.
    """

    def applied(self, took_s: float, now_s: float) -> None:
        """Record in the metrics that an update of the services' files took `took_s` seconds."""
        took_s = max(0.0, took_s)
        bucket = next((i for i, limit in enumerate(APPLY_S) if took_s <= limit), len(APPLY_S))
        self.apply_counts[bucket] += 1
        self.apply_total_s += took_s
        self.applied_at_s = now_s


@dataclass(frozen=True, slots=True)
class AgentState:
    """A snapshot of the agent's state, for its metrics. Fields that are None are not exported."""

    in_session: bool
    since_applied_s: float | None
    services: int
    files: int
    """The number of files that are currently delivered to the services on this node."""
    files_lapsed: int
    """The number of files that were wiped because their lease expired."""
    lease_left_s: float | None
    """The seconds until the node's lease expires. Negative if the lease has already expired."""
    certificate_left_s: float
    certificate_faults: int
    """The number of services whose certificate is missing or could not be renewed."""
