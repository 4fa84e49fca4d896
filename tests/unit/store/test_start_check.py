"""A manager's startup check detects records that were tampered with while it was stopped."""

import pytest

from strongroom.cluster.engine.interface import Delete
from strongroom.cluster.protocol.errors import IntegrityError, StoreRolledBack
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord, NodeRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import check_against_chains
from strongroom.cluster.store.steps import Create, Remove, Replace, Write
from tests.harness.components.stores import StoreFixture, build_node_record


async def write_history(store: SealedStore) -> None:
    """Fill the store with sample writes that create, remove and recreate records."""
    name = NameRecord(id="node/a", owner="n1")
    for number in range(10):
        await store.commit(Write((Create(build_node_record(f"n{number}")),)))
    await store.commit(Write((Create(name),)))
    stored_name, stored_node = store.view.names.get(name.id), store.view.nodes.get("n0")
    assert stored_name is not None
    assert stored_node is not None
    await store.commit(Write((Remove(stored_name), Remove(stored_node))))
    await store.commit(Write((Create(name),)))


async def revoke_node(store: SealedStore) -> None:
    stored = store.view.nodes.get("n1")
    assert stored is not None
    revoked = NodeRecord(id="n1", name="n1", created_at=0.0, revoked_at=1.0)
    await store.commit(Write((Replace(stored, revoked),)))


async def list_faults_at_start(lab: StoreFixture) -> list[str]:
    store = await lab.open("m2")
    assert not store.view.faults
    await check_against_chains(store)
    return [kind for kind, _ in store.view.faults]


async def test_untampered_store_passes_the_start_check(
    lab: StoreFixture, store: SealedStore
) -> None:
    await write_history(store)
    await revoke_node(store)
    assert await check_against_chains(store) == 14
    assert await list_faults_at_start(lab) == []


async def test_start_check_detects_a_rolled_back_record(
    lab: StoreFixture, store: SealedStore
) -> None:
    await write_history(store)
    key = lab.key(Kind.NODE, "n1")
    old = (await lab.entry(key)).value
    await revoke_node(store)
    await store.close()
    await lab.put_raw(key, old)
    assert await list_faults_at_start(lab) == [Kind.NODE]


async def test_start_check_detects_a_deleted_record(lab: StoreFixture, store: SealedStore) -> None:
    await write_history(store)
    await store.close()
    await lab.write_raw(Delete(lab.key(Kind.NODE, "n5")))
    assert await list_faults_at_start(lab) == [Kind.NODE]


async def test_start_check_detects_a_removed_record_that_was_put_back_into_storage(
    lab: StoreFixture, store: SealedStore
) -> None:
    await store.commit(Write((Create(build_node_record("n0")),)))
    old = (await lab.entry(lab.key(Kind.NODE, "n0"))).value
    await store.barrier()
    stored = store.view.nodes.get("n0")
    assert stored is not None
    await store.commit(Write((Remove(stored),)))
    await store.close()
    await lab.put_raw(lab.key(Kind.NODE, "n0"), old)
    assert await list_faults_at_start(lab) == [Kind.NODE]


@pytest.mark.parametrize("cut", ["first", "middle", "all"])
async def test_start_check_detects_deleted_audit_records(
    lab: StoreFixture, store: SealedStore, cut: str
) -> None:
    await write_history(store)
    stream = next(iter(store.view.audit_streams))
    length = len([link async for link in read_chain(lab.engine, lab.keyring, stream)])
    places = {"first": [1], "middle": [2], "all": list(range(1, length + 1))}[cut]
    await store.close()
    await lab.write_raw(*(Delete(lab.keyring.stream_key(stream, place)) for place in places))
    assert "audit" in await list_faults_at_start(lab)


async def test_read_barrier_detects_a_rolled_back_storage_engine(lab: StoreFixture) -> None:
    class Restored:
        back = False

        def __getattr__(self, name: str) -> object:
            return getattr(lab.engine, name)

        async def barrier(self) -> int:
            return 1 if self.back else await lab.engine.barrier()

    engine = Restored()
    store = await lab.open(engine=engine)  # type: ignore[arg-type]  # an engine wrapper
    await store.commit(Write((Create(build_node_record("n1")),)))
    await store.barrier()
    engine.back = True
    with pytest.raises(StoreRolledBack):
        await store.barrier()
    with pytest.raises(IntegrityError):
        store.view.nodes.get("n1")
