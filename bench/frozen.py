"""Measures how long a write takes when the receiving manager's etcd process is frozen."""

import os
import signal
import time
from collections.abc import Iterator
from typing import Final

from bench import targets
from bench.rows import Row
from bench.testbed import Testbed
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import RunningCluster
from tests.harness.host.frozen import freeze_process
from tests.harness.host.processes import list_children

RECOVERY_S: Final = 4.0


def measure_frozen_etcd(testbed: Testbed) -> Iterator[Row]:
    """Time `secret create` with a frozen etcd leader, and with a frozen etcd follower."""
    for name, is_leader in ((targets.FROZEN_LEADER, True), (targets.FROZEN_FOLLOWER, False)):
        taken = [
            _time_write(testbed.cluster, is_leader=is_leader) for _ in range(testbed.size.rounds)
        ]
        yield Row.of(name, "s", taken, share=1.0)


def _time_write(cluster: RunningCluster, *, is_leader: bool) -> float:
    """Freeze one manager's etcd, and return the seconds of `secret create`; then resume etcd."""
    shell, leader = open_admin_shell(cluster), cluster.leader()
    manager = next(manager for manager in cluster.managers if (manager is leader) == is_leader)
    (context,) = shell.ok("context", "ls", "-q").split()
    shell.ok("context", "use", context, "--manager", manager.api)
    (etcd,) = list_children(manager.pid)
    freeze_process(etcd)
    try:
        started = time.perf_counter()
        shell.ok("secret", "create", f"frozen-{started}", stdin=b"value")
        return time.perf_counter() - started
    finally:
        os.kill(etcd, signal.SIGCONT)
        time.sleep(RECOVERY_S)
