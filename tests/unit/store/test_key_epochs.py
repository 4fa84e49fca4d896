"""Tests creating, rotating and destroying the store's encryption keys, called key epochs."""

import asyncio
from unittest import mock

import pytest

from strongroom.cluster.engine.interface import Delete
from strongroom.cluster.protocol.errors import AlreadyExists, Conflict, Locked, StaleVersion
from strongroom.cluster.seal.keyring import Keyring, new_keyring
from strongroom.cluster.store.key_epochs import (
    BATCH,
    bootstrap_store,
    drop_epoch,
    epochs_in_use,
    load_wrapped_keyring,
    reseal,
)
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.stores import (
    StoreFixture,
    build_cluster_record,
    build_node_record,
    build_secret_record,
    build_value_record,
)


async def fill_store(store: SealedStore, count: int) -> None:
    writes = [Write((Create(build_node_record(f"n{number}")),)) for number in range(count)]
    writes.append(
        Write((Create(build_secret_record("s", 1)), Create(build_value_record("s", 1, b"v"))))
    )
    await asyncio.gather(*map(store.commit, writes))


async def rotate_key(lab: StoreFixture, store: SealedStore) -> int:
    return await store.replace_keyring(store.keyring.with_new_epoch(lab.entropy))


async def trim_audit(lab: StoreFixture, store: SealedStore) -> None:
    """Delete all audit records from the engine, as trimming the audit log does."""
    for stream in store.view.audit_streams:
        page = await lab.engine.list_page(store.keyring.stream_prefix(stream))
        await lab.write_raw(*(Delete(entry.key) for entry in page.entries))


async def test_store_cannot_be_initialised_twice(lab: StoreFixture) -> None:
    before = await load_wrapped_keyring(lab.engine)
    other = new_keyring(lab.entropy)
    with pytest.raises(AlreadyExists):
        await bootstrap_store(
            lab.engine,
            other,
            other.wrap(lab.root_key, lab.entropy),
            [build_cluster_record()],
            lab.entropy,
        )
    assert await load_wrapped_keyring(lab.engine) == before


async def test_store_can_be_opened_with_its_saved_encrypted_keyring(lab: StoreFixture) -> None:
    wrapped = await load_wrapped_keyring(lab.engine)
    assert wrapped is not None
    store = await lab.open(keyring=Keyring.unwrap(lab.root_key, wrapped))
    assert store.cluster == build_cluster_record()


async def test_every_manager_gets_the_new_encryption_key_after_a_rotation(lab: StoreFixture):
    first, second = await lab.open("m1"), await lab.open("m2")
    await fill_store(first, 5)
    await second.view.wait_for(await rotate_key(lab, first), 30)
    await second.commit(Write((Create(build_node_record("new")),)))
    await first.barrier()
    stored = first.view.nodes.get("new")
    assert stored is not None
    assert stored.epoch == 2
    assert (await lab.open("m3")).view.nodes.get("new") == stored


async def test_writes_in_flight_during_a_key_rotation_are_encrypted_with_the_new_key(
    lab: StoreFixture,
) -> None:
    first, second = await lab.open("m1"), await lab.open("m2")
    writes = [Write((Create(build_node_record(f"n{number}")),)) for number in range(100)]
    rotation = asyncio.create_task(rotate_key(lab, first))
    await asyncio.gather(*(second.commit(write) for write in writes), rotation)
    await second.barrier()
    for stored in second.view.nodes.values():
        assert (stored.epoch == 2) is (stored.mod_revision > rotation.result())
    assert second.view.faults == ()


async def test_concurrent_key_rotations_do_not_undo_each_other(lab: StoreFixture) -> None:
    first, second = await lab.open("m1"), await lab.open("m2")
    results = await asyncio.gather(
        rotate_key(lab, first), rotate_key(lab, second), return_exceptions=True
    )
    assert sorted(type(result).__name__ for result in results) == ["StaleVersion", "int"]
    assert any(isinstance(result, StaleVersion) for result in results)


async def test_reencryption_moves_all_records_to_the_new_key_without_changing_their_content(
    lab: StoreFixture,
):
    store = await lab.open()
    await fill_store(store, 90)
    before = store.view.secrets["s"].record
    names = {stored.record.id: stored.record.name for stored in store.view.nodes.values()}
    await rotate_key(lab, store)
    steps = [done async for done in reseal(store, batch=20)]
    assert len(steps) > 4
    assert {
        s.epoch
        for kind in Kind
        if kind is not Kind.SECRET_VALUE
        for s in store.view.table(kind).values()
    } == {2}
    assert {row.epoch for row in store.view.secret_values.rows.values()} == {2}
    assert {s.record.id: s.record.name for s in store.view.nodes.values()} == names
    assert store.view.secrets["s"].record == before
    assert store.open_value("s", 1).reveal() == b"v"  # type: ignore[arg-type]  # plain ids
    assert [done async for done in reseal(store)] == []


async def test_reencryption_takes_one_write_for_each_batch_of_records(lab: StoreFixture):
    store = await lab.open()
    await fill_store(store, 4 * BATCH)
    await rotate_key(lab, store)
    with mock.patch.object(store, "commit", wraps=store.commit) as commit:
        steps = [done async for done in reseal(store)]
    assert commit.call_count == len(steps) == 5


async def test_reencryption_splits_a_batch_of_values_that_exceeds_a_transaction(lab: StoreFixture):
    store, value = await lab.open(), bytes(500_000)
    for name in "abcd":
        records = build_secret_record(name, 1), build_value_record(name, 1, value)
        await store.commit(Write(tuple(map(Create, records))))
    await rotate_key(lab, store)
    async for _ in reseal(store):
        assert {row.epoch for row in store.view.secret_values.rows.values()} == {2}
    assert all(store.open_value(name, 1).reveal() == value for name in "abcd")


async def test_interrupted_reencryption_resumes_despite_concurrent_writes(lab: StoreFixture):
    first, second = await lab.open("m1"), await lab.open("m2")
    await fill_store(first, 50)
    await second.view.wait_for(await rotate_key(lab, first), 30)
    async for _ in reseal(first, batch=10):
        break

    async def rename() -> None:
        for number in range(50):
            await second.update(
                lambda view, n=number: Write(  # type: ignore[misc]  # mypy cannot infer it
                    (Replace(view.nodes.get(f"n{n}"), build_node_record(f"n{n}", name="renamed")),)
                )
            )

    async def go_on() -> None:
        async for _ in reseal(second, batch=10):
            pass

    await asyncio.gather(rename(), go_on())
    await first.barrier()
    assert {s.record.name for s in first.view.nodes.values()} == {"renamed"}
    assert {s.epoch for s in first.view.nodes.values()} == {2}


async def test_old_encryption_key_can_be_destroyed_only_when_no_record_needs_it(lab: StoreFixture):
    store, other = await lab.open("m1"), await lab.open("m2")
    await fill_store(store, 10)
    await rotate_key(lab, store)
    with pytest.raises(Conflict):
        await drop_epoch(store, 1)
    async for _ in reseal(store):
        pass
    # Audit records from before the rotation still need epoch 1.
    assert await epochs_in_use(store) == {1, 2}
    with pytest.raises(Conflict):
        await drop_epoch(store, 1)
    await trim_audit(lab, store)
    await other.view.wait_for(await drop_epoch(store, 1), 30)
    assert set(other.keyring.epochs) == {2}
    await other.commit(Write((Create(build_node_record("after")),)))
    fresh = await lab.open("m3", keyring=other.keyring)
    assert len(fresh.view.nodes) == 11
    assert fresh.view.faults == ()


async def test_rolled_back_keyring_is_reported_as_a_fault(lab: StoreFixture) -> None:
    store = await lab.open()
    old = await load_wrapped_keyring(lab.engine)
    assert old is not None
    await rotate_key(lab, store)
    await store.view.wait_for(await lab.put_raw(b"strongroom/keyring", old), 30)
    assert [kind for kind, _ in store.view.faults] == ["keyring"]
    assert store.keyring.current == 2


async def test_locked_manager_cannot_rotate_the_store_encryption_key(
    lab: StoreFixture,
) -> None:
    lab.root_key, root_key = None, lab.root_key  # type: ignore[assignment]  # opened without it
    store = await lab.open()
    lab.root_key = root_key
    with pytest.raises(Locked):
        await rotate_key(lab, store)


async def test_reencryption_does_not_rescan_the_records_for_every_batch(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await lab.open()
    await fill_store(store, 30)
    scans, values = [], store.view.nodes.values
    monkeypatch.setattr(store.view.nodes, "values", lambda: scans.append(1) or values())
    counts = []
    for batch in (40, 1):
        await rotate_key(lab, store)
        scans.clear()
        async for _ in reseal(store, batch):
            pass
        counts.append(len(scans))
    assert counts[0] == counts[1] > 0
