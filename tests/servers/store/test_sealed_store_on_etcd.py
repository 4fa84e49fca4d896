"""The encrypted store on real etcd, with two managers writing and with a killed leader."""

import asyncio
from pathlib import Path

from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write
from strongroom.cluster.store.view import View
from tests.harness.components.audit_chains import verify_chain
from tests.harness.components.stores import (
    StoreFixture,
    build_node_record,
    build_secret_record,
    build_value_record,
    initialise_store,
)
from tests.harness.servers.etcd_cluster import etcd_cluster, find_leader


async def verify_audit(lab: StoreFixture, store: SealedStore) -> int:
    """Verify every hash chain of the audit log; return the total number of entries."""
    await store.barrier()
    count = 0
    for stream in store.view.audit_streams:
        links = [link async for link in read_chain(lab.engine, store.keyring, stream)]
        verify_chain(links)
        count += sum(len(link.entries) for link in links)
    return count


def build_node_write(node_id: str) -> Write:
    entry = AuditEntry(at=0.0, caller="c", action="a", resource=node_id, allowed=True)
    return Write((Create(build_node_record(node_id)),), audit=(entry,))


def count(view: View) -> Write:
    stored = view.nodes.get("counter")
    assert stored is not None
    number = int(stored.record.name) + 1
    return Write((Replace(stored, build_node_record("counter", name=str(number))),))


async def test_concurrent_updates_by_two_managers_are_all_applied(
    tmp_path: Path, seed: int
) -> None:
    async with etcd_cluster(tmp_path) as (member,):
        lab = await initialise_store(member.engine, seed)
        stores = [await lab.open("m1"), await lab.open("m2")]
        await stores[0].commit(Write((Create(build_node_record("counter", name="0")),)))
        await stores[1].commit(
            Write((Create(build_secret_record("s", 1)), Create(build_value_record("s", 1, b"v"))))
        )
        await stores[1].barrier()
        await asyncio.gather(*(stores[n % 2].update(count, attempts=200) for n in range(40)))
        # A duty changes the engine's revision and no record: a barrier ends all the same.
        duty = await member.engine.campaign("placement", "m1", 10.0)
        await stores[0].commit(Write((Create(build_node_record("n1")),), guards=(duty.guard,)))
        await duty.resign()
        for store in stores:
            await store.barrier()
            stored = store.view.nodes.get("counter")
            assert stored is not None
            assert stored.record.name == "40"
            assert store.open_value("s", 1).reveal() == b"v"  # type: ignore[arg-type]  # plain ids
        await verify_audit(lab, stores[0])
        late = await lab.open("m3")
        for node_id in ("counter", "n1"):
            assert late.view.nodes.get(node_id) == stores[0].view.nodes.get(node_id)
        for store in (*stores, late):
            await store.close()


async def test_nothing_acknowledged_is_lost_when_the_leader_is_killed(
    tmp_path: Path, seed: int
) -> None:
    async with etcd_cluster(tmp_path, 3) as members:
        leader = await find_leader(members)
        followers = [member for member in members if member is not leader]
        lab = await initialise_store(followers[0].engine, seed)
        stores = [await lab.open(member.name, engine=member.engine) for member in followers]
        names = [f"n{number:03}" for number in range(300)]
        writers = [
            asyncio.create_task(stores[index % 2].commit(build_node_write(name)))
            for index, name in enumerate(names)
        ]
        await writers[0]
        await leader.kill()
        await asyncio.gather(*writers)
        for store in stores:
            await store.barrier()
            assert set(store.view.nodes) == set(names)
            assert store.view.faults == ()
        assert await verify_audit(lab, stores[0]) == len(names)
        for store in stores:
            await store.close()
