"""An idle cluster rarely writes to its store, but still compacts the store's history."""

import asyncio

from strongroom.cluster.manager.storage import compaction
from strongroom.cluster.manager.writability import WRITE_TEST_S
from tests.harness.simulation.cluster import MANAGERS, Cluster, simulate
from tests.harness.simulation.deliveries import deliver_everywhere


def test_idle_cluster_writes_little_and_still_compacts_its_history(seed, monkeypatch) -> None:
    history_s = 150.0
    monkeypatch.setattr(compaction, "HISTORY_S", history_s * len(MANAGERS))

    async def story(cluster: Cluster) -> None:
        await deliver_everywhere(cluster)
        busy_until = cluster.store.revision
        await asyncio.sleep(history_s - 10)
        assert cluster.store.compacted < busy_until
        tests = len(MANAGERS) * history_s / WRITE_TEST_S
        assert cluster.store.revision - busy_until < tests / 10
        await asyncio.sleep(history_s + 20)
        assert cluster.store.compacted >= busy_until

    simulate(story, seed)
