"""Lets the cluster recover from injected faults, and resends writes whose outcome is unknown."""

from typing import Final

from tests.search.faults.cluster import wait_ready
from tests.search.faults.nemesis import Nemesis
from tests.search.faults.workload import Workload

UNDER_WAY_S: Final = 32.0
"""The time after which a write request is certain to be no longer in progress.

Managers abandon a write after 30 seconds.
"""
QUIET_S: Final = 10.0
"""How long the recovered cluster is left idle before writes of unknown outcome are resent."""


def heal(nemesis: Nemesis) -> None:
    """Reset all clocks, and wait until every manager serves requests and every node is ready."""
    nemesis.cluster.reset_clocks()
    nemesis.cluster.wait_until_all_serve()
    wait_ready(nemesis.cluster)


def resolve_writes(nemesis: Nemesis, workload: Workload) -> None:
    """Wait for the cluster to recover, and resend each write whose outcome is unknown.

    The test clients must already have stopped.
    """
    heal(nemesis)
    nemesis.sleep(QUIET_S)
    while workload.quiet_s() < UNDER_WAY_S:
        nemesis.sleep(1)
    workload.resolve(0)
