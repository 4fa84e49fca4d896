"""Measures how long a manager with many secrets takes to start."""

import time
from collections.abc import Iterator

from bench.rows import MEDIAN, Row, percentile
from bench.testbed import Size, read_processor_s, start_testbed
from tests.harness.clusters.running import wait_until
from tests.harness.host.processes import list_children
from tests.search.scale.filling import fill_store


def measure_starts(size: Size) -> Iterator[Row]:
    """Time a manager from the start of its process until it is unlocked and serves requests."""
    secrets = size.growth_secrets[-1]
    with start_testbed(size) as testbed:
        leader = testbed.cluster.leader()
        fill_store(leader, testbed.cluster.unlock_key, 0, secrets, seed=1)
        manager = next(
            candidate for candidate in testbed.cluster.managers if candidate is not leader
        )
        taken, used, engine_used = [], [], []
        for _ in range(min(size.rounds, 5)):
            manager.stop()
            started = time.perf_counter()
            manager.start()
            manager.unlock(testbed.cluster.unlock_key)
            wait_until(lambda: manager.state() == "serving", "the manager serves")
            taken.append(time.perf_counter() - started)
            used.append(read_processor_s(manager.pid))
            engine_used.append(sum(map(read_processor_s, list_children(manager.pid))))
    note = (
        f"processor time: {percentile(used, MEDIAN):.3g} s of the manager, "
        f"{percentile(engine_used, MEDIAN):.3g} s of its engine"
    )
    yield Row.of(f"start of a manager, {secrets} secrets", "s", taken, note=note)
