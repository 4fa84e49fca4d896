"""How long a write takes if the etcd of the manager that receives it is frozen."""

import os
import signal
import time
from collections.abc import Iterator
from typing import Final

from bench import targets
from bench.rows import Row
from bench.stage import Stage
from tests.harness.clusters.command_line import admin_shell
from tests.harness.clusters.running import RunningCluster
from tests.harness.host.frozen import freeze_process
from tests.harness.host.processes import children_of

RECOVERY_S: Final = 4.0


def frozen(stage: Stage) -> Iterator[Row]:
    """Measure a command's write with a frozen leader, and with a frozen follower."""
    for name, is_leader in ((targets.FROZEN_LEADER, True), (targets.FROZEN_FOLLOWER, False)):
        taken = [_write(stage.cluster, is_leader=is_leader) for _ in range(stage.size.rounds)]
        yield Row.of(name, "s", taken, share=1.0)


def _write(cluster: RunningCluster, *, is_leader: bool) -> float:
    """Return seconds; the frozen member runs again afterwards."""
    shell, leader = admin_shell(cluster), cluster.leader()
    manager = next(manager for manager in cluster.managers if (manager is leader) == is_leader)
    (context,) = shell.ok("context", "ls", "-q").split()
    shell.ok("context", "use", context, "--manager", manager.api)
    (etcd,) = children_of(manager.pid)
    freeze_process(etcd)
    try:
        started = time.perf_counter()
        shell.ok("secret", "create", f"frozen-{started}", stdin=b"value")
        return time.perf_counter() - started
    finally:
        os.kill(etcd, signal.SIGCONT)
        time.sleep(RECOVERY_S)
