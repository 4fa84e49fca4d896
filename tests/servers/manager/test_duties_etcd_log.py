"""The test writes of an idle manager turn etcd's log over as fast as those of a busy one."""

from strongroom.cluster.manager import writability
from strongroom.cluster.manager.storage import space_estimates
from strongroom.cluster.protocol.ids import ManagerId
from tests.harness.components.stores import initialised
from tests.harness.servers.etcd_cluster import etcd_cluster


def used_bytes(root):
    """etcd allocates a file of its log in advance, with zeros."""
    (log,) = root.rglob("*.wal")
    with log.open("rb") as file:
        return len(file.read(1 << 20).rstrip(b"\0"))


async def test_rare_write_is_as_large_as_those_that_it_replaces(tmp_path, seed, monkeypatch):
    monkeypatch.setattr(writability, "SLOW_WRITE_S", 60.0)  # a stall of the machine is no slow test
    async with etcd_cluster(tmp_path) as (member,):
        lab = await initialised(member.engine, seed)
        store = await lab.open("m1")
        tester = writability.Writability(
            member.engine, store, ManagerId("m1"), lab.clock, lab.entropy, tmp_path
        )

        async def run_period():
            before = used_bytes(tmp_path), await member.engine.barrier()
            for _ in range(int(writability.IDLE_WRITE_S / writability.WRITE_TEST_S)):
                lab.clock.advance(writability.WRITE_TEST_S)
                await tester.check_once()
                assert tester.reason == ""
            return used_bytes(tmp_path) - before[0], await member.engine.barrier() - before[1]

        try:
            await tester.check_once()
            idle_bytes, idle_writes = await run_period()
            monkeypatch.setattr(space_estimates, "ROOM_BYTES", 1 << 60)  # every test writes
            busy_bytes, busy_writes = await run_period()
        finally:
            await lab.close()
    assert 10 * idle_writes < busy_writes
    assert busy_bytes <= idle_bytes < 2 * busy_bytes
