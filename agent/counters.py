"""Counts what the agent does, in plain numbers that hold no names and no secret values."""

from dataclasses import dataclass, field
from typing import Final

APPLY_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5)
"""Upper bounds of the histogram buckets for the duration of an Apply."""


@dataclass(slots=True)
class Counters:
    """Counts since the agent's start. Times are CLOCK_BOOTTIME seconds."""

    connected: int = 0
    """Opened connections, including the second connection after a certificate renewal."""
    lost: int = 0
    """Sessions that were lost or could not be opened."""
    lapsed: int = 0
    """How often files were wiped because their lease ended."""
    applied_at_s: float | None = None
    apply_total_s: float = 0.0
    apply_counts: list[int] = field(default_factory=lambda: [0] * (len(APPLY_S) + 1))
    """One count per bucket; the last is for durations above every bound."""

    def applied(self, took_s: float, now_s: float) -> None:
        """Count a finished Apply."""
        took_s = max(0.0, took_s)
        bucket = next((i for i, limit in enumerate(APPLY_S) if took_s <= limit), len(APPLY_S))
        self.apply_counts[bucket] += 1
        self.apply_total_s += took_s
        self.applied_at_s = now_s


@dataclass(frozen=True, slots=True)
class AgentState:
    """The agent's state at one moment. A metric whose value is None is left out."""

    in_session: bool
    since_applied_s: float | None
    services: int
    files: int
    """Files that are in place."""
    files_lapsed: int
    """Files that were wiped because their lease ended."""
    lease_left_s: float | None
    """The seconds left of the node's own lease; negative after its end."""
    certificate_left_s: float
    certificate_faults: int
    """Services whose certificate is missing or could not be renewed."""
