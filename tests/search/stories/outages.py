"""Records which managers and nodes are in an outage, with times from the monotonic clock.

This module does no I/O.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.search.stories.recovery import Place


@dataclass(frozen=True)
class Fault:
    how: str
    since_s: float
    files: Mapping[Place, str] = field(default_factory=dict)
    """The files that the node had when the fault began."""
    released: set[Place] = field(default_factory=set)
    """The files whose task has been taken from the node since, for example by `node drain`."""


@dataclass
class Outages:
    managers: dict[str, Fault] = field(default_factory=dict)
    """The managers that have a fault, by name; they are always a minority."""
    nodes: dict[str, Fault] = field(default_factory=dict)
    returning: set[str] = field(default_factory=set)
    """The nodes that have just recovered from an outage; cleared once the cluster is stable."""
    sent_to: set[str] = field(default_factory=set)
    """The nodes to which managers may still send secrets, because they consider them ready.

    The set comes from the latest observation, and can include a node that has just failed.
    """
    has_slow_disks: bool = False

    @property
    def disturbed(self) -> set[str]:
        """The nodes that are in an outage, or have only just recovered.

        These nodes are allowed to lose their tasks, and any files that have a lease.
        """
        return self.nodes.keys() | self.returning
