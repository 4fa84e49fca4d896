"""Tests how the store batches writes, and recovers when the storage engine's replies are lost."""

import asyncio

import pytest

from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    AuditChainBroken,
    NoQuorum,
    OutcomeUnknown,
    StorageFull,
    Unavailable,
)
from strongroom.cluster.store import batcher
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.audit import AuditEntry, AuditRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.audit_chains import verify_chain
from tests.harness.components.stores import StoreFixture, UnreliableEngine, build_node_record


def build_entry(resource: str) -> AuditEntry:
    return AuditEntry(at=0.0, caller="c", action="a", resource=resource, allowed=True)


def build_write(node_id: str) -> Write:
    return Write((Create(build_node_record(node_id)),), audit=(build_entry(node_id),))


async def read_audit_records(lab: StoreFixture, store: SealedStore) -> list[AuditRecord]:
    """Verify each audit chain, and return the records of all chains."""
    await store.barrier()
    every = []
    for stream in store.view.audit_streams:
        chain = [link async for link in read_chain(lab.engine, store.keyring, stream)]
        verify_chain(chain)
        every += chain
    return every


def list_resources(records: list[AuditRecord]) -> list[str]:
    return sorted(entry.resource for record in records for entry in record.entries)


async def open_unreliable_store(lab: StoreFixture) -> tuple[UnreliableEngine, SealedStore]:
    engine = UnreliableEngine(lab.engine)
    store = await lab.open(engine=engine)  # type: ignore[arg-type]  # an engine wrapper
    return engine, store


async def test_concurrent_writes_share_transactions(lab: StoreFixture, store: SealedStore) -> None:
    before = await store.barrier()
    names = [f"n{number:03}" for number in range(200)]
    revisions = await asyncio.gather(*(store.commit(build_write(name)) for name in names))
    assert await store.barrier() - before < 20
    assert len(set(revisions)) == await store.barrier() - before
    assert list_resources(await read_audit_records(lab, store)) == names


async def test_only_the_conflicting_writes_of_a_batch_fail(
    lab: StoreFixture, store: SealedStore
) -> None:
    await asyncio.gather(*(store.commit(build_write(f"n{number}")) for number in range(0, 60, 3)))
    results = await asyncio.gather(
        *(store.commit(build_write(f"n{number}")) for number in range(60)), return_exceptions=True
    )
    failed = [number for number, result in enumerate(results) if not isinstance(result, int)]
    assert failed == list(range(0, 60, 3))
    assert all(isinstance(results[number], AlreadyExists) for number in failed)
    # The failed writes left no audit entry.
    assert len(list_resources(await read_audit_records(lab, store))) == 60


async def test_only_one_concurrent_replacement_of_a_record_succeeds(store: SealedStore) -> None:
    await store.commit(build_write("n1"))
    stored = store.view.nodes.get("n1")
    assert stored is not None
    rivals = [
        Write((Replace(stored, build_node_record("n1", name=f"r{number}")),))
        for number in range(10)
    ]
    results = await asyncio.gather(*map(store.commit, rivals), return_exceptions=True)
    assert sum(isinstance(result, int) for result in results) == 1


async def test_write_whose_reply_is_lost_succeeds_exactly_once(lab: StoreFixture) -> None:
    engine, store = await open_unreliable_store(lab)
    engine.lose_next = 1
    await store.commit(build_write("n1"))
    await store.commit(build_write("n2"))
    assert list_resources(await read_audit_records(lab, store)) == ["n1", "n2"]


async def test_transaction_that_never_reached_the_storage_engine_is_sent_again(lab: StoreFixture):
    engine, store = await open_unreliable_store(lab)
    engine.drop_next = 3
    await store.commit(build_write("n1"))
    assert store.view.nodes.get("n1") is not None
    assert list_resources(await read_audit_records(lab, store)) == ["n1"]


@pytest.mark.parametrize("applied", [True, False])
async def test_unconfirmed_write_raises_outcome_unknown_and_keeps_the_audit_chain_valid(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch, *, applied: bool
) -> None:
    monkeypatch.setattr(batcher, "RESOLVE_RETRY_S", 0.01)
    engine, store = await open_unreliable_store(lab)
    engine.lose_next, engine.drop_next = (1, 0) if applied else (0, 1)
    engine.cancels_to_lose = 5
    with pytest.raises(OutcomeUnknown):
        await store.commit(build_write("n1"))
    for number in range(2, 8):
        await store.commit(build_write(f"n{number}"))
    async with asyncio.timeout(60):
        await engine.cancel_forwarded.wait()
    await asyncio.gather(*(store.commit(build_write(f"m{number}")) for number in range(100)))
    assert ("n1" in list_resources(await read_audit_records(lab, store))) is applied
    assert ("n1" in store.view.nodes) is applied


async def test_transaction_with_an_unknown_outcome_does_not_block_later_transactions(
    lab: StoreFixture,
) -> None:
    """The later transactions append their audit records to a separate hash chain."""
    engine, store = await open_unreliable_store(lab)
    engine.drop_next, engine.cancels_to_lose = 1, 1_000_000
    with pytest.raises(OutcomeUnknown):
        await store.commit(build_write("n1"))
    await asyncio.gather(*(store.commit(build_write(f"m{number}")) for number in range(100)))
    assert {record.lane for record in await read_audit_records(lab, store)} == {1}


async def test_store_sends_only_one_transaction_at_a_time_to_the_storage_engine(lab: StoreFixture):
    class Counting(UnreliableEngine):
        under_way = most = 0

        async def transact(self, *arguments: object) -> object:  # type: ignore[override]
            self.under_way += 1
            self.most = max(self.most, self.under_way)
            try:
                return await lab.engine.transact(*arguments)  # type: ignore[arg-type]
            finally:
                self.under_way -= 1

    engine = Counting(lab.engine)
    store = await lab.open(engine=engine)  # type: ignore[arg-type]  # an engine wrapper
    await asyncio.gather(*(store.commit(build_write(f"n{number}")) for number in range(100)))
    assert engine.most == 1


async def queue_behind_slow_commit(
    lab: StoreFixture, callers: int
) -> tuple[SealedStore, asyncio.Task[int]]:
    """Commit `callers` concurrent writes in one slow transaction, during which one more is queued.

    Return the store, and the asyncio task of that last write.
    """
    engine, store = await open_unreliable_store(lab)
    transact, queued = engine.transact, []

    async def slow(*arguments):
        if not queued:
            queued.append(asyncio.create_task(store.commit(build_write("queued"))))
            await asyncio.sleep(0)
            lab.clock.advance(60.0)
        return await transact(*arguments)

    engine.transact = slow
    revisions = await asyncio.gather(*(store.commit(build_write(f"a{n}")) for n in range(callers)))
    assert len(set(revisions)) == 1
    return store, queued[0]


async def test_under_heavy_load_a_commit_is_delayed_to_batch_more_changes(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batcher, "COLLECT_S", 60.0)
    store, queued = await queue_behind_slow_commit(lab, batcher.MANY_CALLERS)
    again = [store.commit(build_write(f"b{n}")) for n in range(batcher.MANY_CALLERS)]
    assert len(set(await asyncio.gather(queued, *again))) == 1


async def test_write_queued_behind_a_large_batch_is_sent_even_if_no_more_writes_arrive(
    lab: StoreFixture,
) -> None:
    store, queued = await queue_behind_slow_commit(lab, batcher.MANY_CALLERS)
    await queued
    assert store.view.nodes.get("queued") is not None


async def test_under_light_load_a_commit_is_not_delayed_for_batching(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batcher, "COLLECT_S", 60.0)
    store, queued = await queue_behind_slow_commit(lab, batcher.MANY_CALLERS - 1)
    await queued
    assert store.view.nodes.get("queued") is not None


async def test_write_that_times_out_before_sending_raises_no_quorum(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine, store = await open_unreliable_store(lab)
    engine.drop_next, engine.cancels_to_lose = 2, 1_000_000
    for number in range(2):
        with pytest.raises(OutcomeUnknown):
            await store.commit(build_write(f"n{number}"))
    monkeypatch.setattr(batcher, "COMMIT_S", 0.2)
    with pytest.raises(NoQuorum):
        await store.commit(build_write("never"))
    engine.cancels_to_lose = 0


async def test_full_storage_fails_every_write_and_keeps_the_audit_chain_valid(
    lab: StoreFixture,
) -> None:
    class Full(UnreliableEngine):
        full = True

        async def transact(self, *arguments: object) -> object:  # type: ignore[override]
            if self.full:
                raise StorageFull
            return await lab.engine.transact(*arguments)  # type: ignore[arg-type]

    engine = Full(lab.engine)
    store = await lab.open(engine=engine)  # type: ignore[arg-type]  # an engine wrapper
    results = await asyncio.gather(
        *(store.commit(build_write(f"n{number}")) for number in range(10)), return_exceptions=True
    )
    assert {type(result) for result in results} == {StorageFull}
    engine.full = False
    await store.commit(build_write("n1"))
    assert list_resources(await read_audit_records(lab, store)) == ["n1"]


async def test_cancelled_writes_do_not_affect_other_writes(
    lab: StoreFixture, store: SealedStore
) -> None:
    leaving = [asyncio.create_task(store.commit(build_write(f"l{number}"))) for number in range(50)]
    staying = [asyncio.create_task(store.commit(build_write(f"s{number}"))) for number in range(50)]
    await asyncio.sleep(0)
    for task in leaving:
        task.cancel()
    await asyncio.gather(*staying)
    assert (
        len(
            [
                name
                for name in list_resources(await read_audit_records(lab, store))
                if name.startswith("s")
            ]
        )
        == 50
    )


async def test_two_store_instances_cannot_append_to_the_same_audit_hash_chain(lab: StoreFixture):
    first = await lab.open("m1", "same")
    impostor = await lab.open("m1", "same")
    await asyncio.gather(*(first.commit(build_write(f"n{number}")) for number in range(80)))
    with pytest.raises(AuditChainBroken):
        await impostor.commit(build_write("x"))
    assert impostor.view.nodes.get("x") is None


async def test_closed_store_fails_queued_and_new_writes(lab: StoreFixture) -> None:
    engine, store = await open_unreliable_store(lab)
    engine.drop_next, engine.cancels_to_lose = 2, 1_000_000
    for number in range(2):
        with pytest.raises(OutcomeUnknown):
            await store.commit(build_write(f"n{number}"))
    waiting = asyncio.create_task(store.commit(build_write("queued")))
    await asyncio.sleep(0)
    await store.close()
    with pytest.raises(Unavailable):
        await waiting
    with pytest.raises(Unavailable):
        await store.commit(build_write("late"))


async def test_write_with_only_an_audit_entry_is_stored(
    lab: StoreFixture, store: SealedStore
) -> None:
    refusal = AuditEntry(at=0.0, caller="c", action="a", resource="refused", allowed=False)
    await store.commit(Write(audit=(refusal,)))
    assert list_resources(await read_audit_records(lab, store)) == ["refused"]


async def test_audit_records_list_every_record_version_that_was_written(
    lab: StoreFixture, store: SealedStore
) -> None:
    await store.commit(build_write("n1"))
    stored = store.view.nodes.get("n1")
    assert stored is not None
    await store.commit(Write((Replace(stored, build_node_record("n1", name="b")),)))
    key = store.keyring.engine_key("node", "n1")
    records = await read_audit_records(lab, store)
    assert [e.writes for record in records for e in record.entries] == [((key, 1),)]
    assert [record.writes for record in records if record.writes] == [((key, 2),)]
