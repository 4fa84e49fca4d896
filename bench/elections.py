"""Measures failover: the time from kill -9 of the leader until the next successful write."""

import time
from typing import Final

from bench import targets
from bench.rows import Row
from bench.testbed import Testbed
from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.clusters.running import ManagerProcess, RunningCluster

TIMEOUT_S: Final = 60.0


def measure_failovers(testbed: Testbed) -> list[Row]:
    """Time several failovers, and check that the service's secret file survives each."""
    before, cluster = testbed.read_secret_file(), testbed.cluster
    taken = []
    for number in range(testbed.size.elections):
        taken.append(time_failover(cluster, number))
        assert testbed.read_secret_file() == before, "an agent lost its secret"
    return [
        Row.of(targets.FIRST_WRITE, "s", taken),
        Row.of(targets.FIRST_WRITE_MAX, "s", taken, share=1.0, note="no agent lost a secret"),
    ]


def time_failover(cluster: RunningCluster, number: int) -> float:
    """Kill the leader, and return the seconds until a write succeeds; then restart that manager."""
    leader = cluster.leader()
    survivors = [manager for manager in cluster.managers if manager is not leader]
    started = time.perf_counter()
    leader.kill()
    while not _try_write(cluster, f"after-{started}-{number}", survivors[number % 2]):
        if time.perf_counter() - started > TIMEOUT_S:
            raise AssertionError("nothing could be written after the leader's end")
        time.sleep(0.005)
    taken = time.perf_counter() - started
    leader.start()
    leader.unlock(cluster.unlock_key)
    return taken


def _try_write(cluster: RunningCluster, name: str, manager: ManagerProcess) -> bool:
    """Return whether `manager` creates the secret `name`. The call blocks during an election."""
    try:
        response = cluster.call("POST", f"/v1/secrets?name={name}", b"value", managers=[manager])
    except ClusterError, OSError:
        return False
    return response.status == 201 or response.body.get("code") == "already_exists"
