"""The end of the faults: everything is healed, and every write gets an outcome."""

from typing import Final

from tests.search.faults.cluster import wait_ready
from tests.search.faults.nemesis import Nemesis
from tests.search.faults.workload import Workload

UNDER_WAY_S: Final = 32.0
"""A manager gives a write up after 30 s: an earlier send is dead by then."""
QUIET_S: Final = 10.0
"""At the end, when nobody sends any more and all managers serve."""


def heal(nemesis: Nemesis) -> None:
    """Wait until every manager serves and every node is ready."""
    nemesis.cluster.set_clocks_right()
    nemesis.cluster.all_serve()
    wait_ready(nemesis.cluster)


def settle_writes(nemesis: Nemesis, workload: Workload) -> None:
    """Heal the cluster, and send again what has no outcome. The clients have stopped."""
    heal(nemesis)
    nemesis.rest(QUIET_S)
    while workload.quiet_s() < UNDER_WAY_S:
        nemesis.rest(1)
    workload.settle(0)
