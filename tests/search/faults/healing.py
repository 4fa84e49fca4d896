"""Heals the cluster after the faults, and resolves every write whose outcome is unknown."""

from typing import Final

from tests.search.faults.cluster import wait_ready
from tests.search.faults.nemesis import Nemesis
from tests.search.faults.workload import Workload

UNDER_WAY_S: Final = 32.0
"""The time after which a write cannot still be in progress; managers abandon it after 30 s."""
QUIET_S: Final = 10.0
"""The pause after the clients have stopped and all managers serve again."""


def heal(nemesis: Nemesis) -> None:
    """Wait until every manager serves and every node is ready."""
    nemesis.cluster.set_clocks_right()
    nemesis.cluster.all_serve()
    wait_ready(nemesis.cluster)


def resolve_writes(nemesis: Nemesis, workload: Workload) -> None:
    """Heal the cluster, and resend writes with unknown outcomes. The clients must have stopped."""
    heal(nemesis)
    nemesis.rest(QUIET_S)
    while workload.quiet_s() < UNDER_WAY_S:
        nemesis.rest(1)
    workload.resolve(0)
