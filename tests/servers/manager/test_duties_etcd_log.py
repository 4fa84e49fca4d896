"""An idle manager probes its store with fewer writes, yet adds as many bytes to etcd's write-ahead
log as frequent probes would.
"""

from strongroom.cluster.manager import writability
from strongroom.cluster.manager.storage import space_estimates
from strongroom.cluster.protocol.ids import ManagerId
from tests.harness.components.stores import initialise_store
from tests.harness.servers.etcd_cluster import etcd_cluster


def measure_wal(root):
    """Return the used size of etcd's write-ahead log, without the preallocated zeros."""
    (log,) = root.rglob("*.wal")
    with log.open("rb") as file:
        return len(file.read(1 << 20).rstrip(b"\0"))


async def test_etcd_write_ahead_log_grows_at_a_similar_rate_with_rare_or_frequent_health_probes(
    tmp_path, seed, monkeypatch
):
    monkeypatch.setattr(writability, "SLOW_WRITE_S", 60.0)  # tolerate a stall of the machine
    async with etcd_cluster(tmp_path) as (member,):
        lab = await initialise_store(member.engine, seed)
        store = await lab.open("m1")
        tester = writability.Writability(
            member.engine, store, ManagerId("m1"), lab.clock, lab.entropy, tmp_path
        )

        async def run_period():
            before = measure_wal(tmp_path), await member.engine.barrier()
            for _ in range(int(writability.IDLE_WRITE_S / writability.WRITE_TEST_S)):
                lab.clock.advance(writability.WRITE_TEST_S)
                await tester.check_once()
                assert tester.reason == ""
            return measure_wal(tmp_path) - before[0], await member.engine.barrier() - before[1]

        try:
            await tester.check_once()
            idle_bytes, idle_writes = await run_period()
            monkeypatch.setattr(space_estimates, "ROOM_BYTES", 1 << 60)  # every test writes
            busy_bytes, busy_writes = await run_period()
        finally:
            await lab.close()
    assert 10 * idle_writes < busy_writes
    assert busy_bytes <= idle_bytes < 2 * busy_bytes
