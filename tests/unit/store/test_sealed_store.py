"""Tests the encrypted store on a real storage engine: writes, reads, encryption and damage."""

import asyncio
import contextlib
import dataclasses
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strongroom.cluster.engine.interface import Delete, Outcome
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    Conflict,
    IntegrityError,
    InvariantViolation,
    Locked,
    NoQuorum,
    OutcomeUnknown,
    StaleVersion,
    TransactionTooLarge,
    Unavailable,
    VersionNotFound,
)
from strongroom.cluster.protocol.ids import Incarnation, Revision
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import seal_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store import sealed_store
from strongroom.cluster.store.key_epochs import KEYRING_KEY
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.cluster import (
    CLUSTER_ID,
    SIGN_ON_ID,
    RecoveryKeyRecord,
    SignOnRecord,
)
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import (
    NameRecord,
    NodeRecord,
    OperatorRecord,
    OperatorRole,
    ProjectRecord,
    TeamRecord,
    name_id,
)
from strongroom.cluster.store.records.signing import SigningPolicyRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import check_against_chains
from strongroom.cluster.store.steps import (
    Create,
    Remove,
    Replace,
    Require,
    RequireAbsent,
    Write,
)
from strongroom.cluster.store.view import RecordChange, Stored, View
from tests.harness.components.stores import (
    StoreFixture,
    build_node_record,
    build_secret_record,
    build_value_record,
)
from tests.harness.fakes.clock import ManualClock

WAIT_S = 30.0


async def create_node(store: SealedStore, record: NodeRecord) -> Stored[NodeRecord]:
    await store.commit(Write((Create(record),)))
    stored = store.view.nodes.get(record.id)
    assert stored is not None
    return stored


async def test_committed_record_is_immediately_readable_from_memory(store: SealedStore) -> None:
    revision = await store.commit(Write((Create(build_node_record("n1")),)))
    assert store.view.revision >= revision
    assert store.view.nodes.get("n1") == Stored(build_node_record("n1"), 1, revision, 1)


async def test_record_created_by_one_manager_becomes_visible_to_another(
    lab: StoreFixture,
) -> None:
    first, second = await lab.open("m1"), await lab.open("m2")
    for number in range(20):
        revision = await first.commit(Write((Create(build_node_record(f"n{number}")),)))
        await second.view.wait_for(revision, WAIT_S)
        assert second.view.nodes.get(f"n{number}") is not None


async def test_newly_opened_store_contains_records_that_another_manager_wrote_earlier(
    lab: StoreFixture,
):
    first = await lab.open("m1")
    await first.commit(
        Write((Create(build_secret_record("s", 1)), Create(build_value_record("s", 1, b"v"))))
    )
    second = await lab.open("m2")
    assert second.view.secrets.get("s") == first.view.secrets.get("s")
    assert second.open_value("s", 1).reveal() == b"v"  # type: ignore[arg-type]  # plain ids
    assert second.incarnation.unique == "first"


async def test_replacing_a_record_increments_its_generation_number(store: SealedStore) -> None:
    stored = await create_node(store, build_node_record("n1"))
    renamed = msgspec.structs.replace(stored.record, name="other")
    await store.commit(Write((Replace(stored, renamed),)))
    now = store.view.nodes.get("n1")
    assert now is not None
    assert now.record.name == "other"
    assert now.generation == stored.generation + 1


async def test_replacing_a_record_fails_if_another_manager_changed_it_first(
    lab: StoreFixture,
):
    first, second = await lab.open("m1"), await lab.open("m2")
    stored = await create_node(first, build_node_record("n1"))
    newer = await second.update(
        lambda view: Write(
            (Replace(view.nodes.get("n1") or stored, build_node_record("n1", name="b")),)
        )
    )
    with pytest.raises(StaleVersion) as caught:
        await first.commit(Write((Replace(stored, build_node_record("n1", name="c")),)))
    assert caught.value.revision == newer
    current = first.view.nodes.get("n1") if first.view.revision >= newer else None
    await first.view.wait_for(newer, WAIT_S)
    current = first.view.nodes.get("n1")
    assert current is not None
    assert current.record.name == "b"


async def test_creating_an_existing_record_raises_already_exists(store: SealedStore) -> None:
    stored = await create_node(store, build_node_record("n1"))
    with pytest.raises(AlreadyExists) as caught:
        await store.commit(Write((Create(build_node_record("n1")),)))
    assert caught.value.revision == stored.mod_revision


async def test_removed_record_cannot_be_replaced(lab: StoreFixture) -> None:
    first, second = await lab.open("m1"), await lab.open("m2")
    stored = await create_node(first, build_node_record("n1"))
    await second.view.wait_for(stored.mod_revision, WAIT_S)
    removal = await second.commit(Write((Remove(stored),)))
    with pytest.raises(StaleVersion) as caught:
        await first.commit(Write((Replace(stored, build_node_record("n1", name="c")),)))
    # A removed record has no revision, but the error's revision still includes the removal.
    assert caught.value.revision >= removal
    assert first.view.nodes.get("n1") is None


@pytest.mark.parametrize("changed", ["required", "absent"])
async def test_write_whose_precondition_fails_changes_nothing(
    store: SealedStore, changed: str
) -> None:
    stored = await create_node(store, build_node_record("n1"))
    await store.commit(Write((Replace(stored, build_node_record("n1", name="b")),)))
    wrong = Require(stored) if changed == "required" else RequireAbsent(Kind.NODE, "n1")
    with pytest.raises(StaleVersion):
        await store.commit(Write((wrong, Create(build_node_record("n2")))))
    assert store.view.nodes.get("n2") is None
    fresh = store.view.nodes.get("n1")
    assert fresh is not None
    await store.commit(
        Write((Require(fresh), RequireAbsent(Kind.NODE, "x"), Create(build_node_record("n2"))))
    )
    assert store.view.nodes.get("n2") is not None


async def test_update_retries_conflicts_between_managers_until_it_succeeds(
    lab: StoreFixture,
) -> None:
    first, second = await lab.open("m1"), await lab.open("m2")
    await create_node(first, build_node_record("n1"))

    def relabel(view: View) -> Write:
        stored = view.nodes.get("n1")
        assert stored is not None
        count = int(stored.record.labels.get("count", "0"))
        record = msgspec.structs.replace(stored.record, labels={"count": str(count + 1)})
        return Write((Replace(stored, record),))

    await second.barrier()
    stores = [first, second] * 10
    await asyncio.gather(*(store.update(relabel, attempts=100) for store in stores))
    await first.barrier()
    final = first.view.nodes.get("n1")
    assert final is not None
    assert final.record.labels == {"count": "20"}


async def test_many_concurrent_updates_of_one_record_all_succeed(store: SealedStore) -> None:
    await create_node(store, build_node_record("n1", name="0"))

    def count(view: View) -> Write:
        stored = view.nodes.get("n1")
        assert stored is not None
        return Write(
            (Replace(stored, build_node_record("n1", name=str(int(stored.record.name) + 1))),)
        )

    await asyncio.gather(*(store.update(count) for _ in range(60)))
    final = store.view.nodes.get("n1")
    assert final is not None
    assert final.record.name == "60"


async def test_update_succeeds_after_twenty_conflicts_in_a_row(lab: StoreFixture) -> None:
    """An update is retried when another writer has changed the same record first. In a busy cluster
    that can happen many times in a row, so a low retry limit would fail valid requests.
    """
    rival = await lab.open("m1")
    await create_node(rival, build_node_record("n1", name="0"))
    lost: list[int] = []

    def count(view: View) -> Write:
        stored = view.nodes.get("n1")
        assert stored is not None
        return Write(
            (Replace(stored, build_node_record("n1", name=str(int(stored.record.name) + 1))),)
        )

    class Overtaken:
        def __getattr__(self, name: str) -> object:
            return getattr(lab.engine, name)

        async def transact(self, *arguments: Any) -> Outcome:
            if len(lost) < 20:
                lost.append(await rival.commit(count(rival.view)))
            return await lab.engine.transact(*arguments)

    store = await lab.open("m2", engine=Overtaken())  # type: ignore[arg-type]  # an engine wrapper
    await store.update(count)
    final = store.view.nodes.get("n1")
    assert final is not None
    assert len(lost) == 20
    assert final.record.name == "21"


async def test_update_fails_after_its_maximum_number_of_attempts(store: SealedStore) -> None:
    stored = await create_node(store, build_node_record("n1"))
    await store.commit(Write((Replace(stored, build_node_record("n1", name="b")),)))
    called = []

    def stubborn(view: View) -> Write:
        called.append(view.revision)
        return Write((Replace(stored, build_node_record("n1", name="c")),))

    with pytest.raises(StaleVersion):
        await store.update(stubborn, attempts=3)
    assert len(called) == 3


async def test_update_with_nothing_to_do_writes_nothing(store: SealedStore) -> None:
    before = await store.barrier()
    assert await store.update(lambda _view: None) == before
    assert await store.barrier() == before


async def test_only_one_concurrent_claim_of_a_name_succeeds(lab: StoreFixture) -> None:
    stores = [await lab.open("m1"), await lab.open("m2")]

    async def claim(number: int) -> bool:
        record = NameRecord(id=name_id(Kind.SECRET, "Db"), owner=f"s{number}")
        try:
            await stores[number % 2].commit(Write((Create(record),)))
        except AlreadyExists:
            return False
        return True

    assert sum(await asyncio.gather(*(claim(number) for number in range(30)))) == 1


async def test_a_name_can_be_claimed_again_after_it_was_freed(lab: StoreFixture) -> None:
    first, second = await lab.open("m1"), await lab.open("m2")
    name = NameRecord(id=name_id(Kind.SECRET, "db"), owner="s1")
    generations = []
    for store in (first, second, first, second):
        await store.barrier()
        await store.commit(Write((Create(name),)))
        stored = store.view.names.get(name.id)
        assert stored is not None
        generations.append(stored.generation)
        await store.commit(Write((Remove(stored),)))
    # Each new record has a higher generation, so that no earlier record can be replayed.
    assert generations == sorted(set(generations))
    await first.barrier()
    assert first.view.faults == ()
    assert second.view.faults == ()


async def test_write_that_requires_leadership_fails_after_the_manager_resigns(
    lab: StoreFixture, store: SealedStore
) -> None:
    duty = await lab.engine.campaign("placement", "m1", 10.0)
    await store.commit(Write((Create(build_node_record("n1")),), guards=(duty.guard,)))
    await duty.resign()
    with pytest.raises(Conflict) as caught:
        await store.commit(Write((Create(build_node_record("n2")),), guards=(duty.guard,)))
    assert not isinstance(caught.value, (StaleVersion, AlreadyExists))
    assert store.view.nodes.get("n2") is None


async def test_read_barrier_returns_even_if_no_record_changed(
    lab: StoreFixture, store: SealedStore
) -> None:
    duty = await lab.engine.campaign("placement", "m1", 10.0)
    await duty.resign()
    assert await store.barrier() <= store.view.revision


async def test_read_barrier_makes_another_managers_completed_write_visible(lab: StoreFixture):
    first, second = await lab.open("m1"), await lab.open("m2")
    for number in range(20):
        await first.commit(Write((Create(build_node_record(f"n{number}")),)))
        await second.barrier()
        assert second.view.nodes.get(f"n{number}") is not None


async def test_many_concurrent_read_barriers_need_only_two_quorum_reads(lab: StoreFixture) -> None:
    called = []
    began = asyncio.Event()

    class Counting:
        def __getattr__(self, name: str) -> object:
            return getattr(lab.engine, name)

        async def barrier(self) -> int:
            called.append(1)
            began.set()
            return await lab.engine.barrier()

    store = await lab.open(engine=Counting())  # type: ignore[arg-type]  # an engine wrapper
    first = asyncio.create_task(store.barrier())
    await began.wait()
    await asyncio.gather(first, *(store.barrier() for _ in range(50)))
    assert len(called) == 2


async def test_waiting_for_a_future_revision_times_out(store: SealedStore) -> None:
    with pytest.raises(Unavailable, match="has not caught up"):
        await store.view.wait_for(store.view.revision + 1, 0.01)


async def test_reading_a_missing_secret_value_raises_not_found(store: SealedStore) -> None:
    with pytest.raises(VersionNotFound):
        store.open_value("s", 1)  # type: ignore[arg-type]  # plain ids


async def test_removed_secret_value_cannot_be_read(store: SealedStore) -> None:
    await store.commit(
        Write((Create(build_value_record("s", 1, b"v")), Create(build_value_record("s", 2, b"w"))))
    )
    stored = store.view.secret_values.get("s/1")
    assert stored is not None
    await store.commit(Write((Remove(stored),)))
    assert store.view.secret_values.get("s/1") is None
    assert store.open_value("s", 2).reveal() == b"w"  # type: ignore[arg-type]  # plain ids


async def test_a_value_of_the_largest_size_is_stored(store: SealedStore) -> None:
    largest = bytes(511_999)
    await store.commit(Write((Create(build_value_record("s", 1, largest)),)))
    assert store.open_value("s", 1).reveal() == largest  # type: ignore[arg-type]  # plain ids


async def test_oversized_write_is_refused_without_affecting_other_writes(store: SealedStore):
    many = Write(tuple(Create(build_node_record(f"n{number}")) for number in range(126)))
    huge = Write(tuple(Create(build_value_record("s", n, bytes(500_000))) for n in range(3)))
    small = Write((Create(build_node_record("small")),))
    results = await asyncio.gather(
        store.commit(many), store.commit(huge), store.commit(small), return_exceptions=True
    )
    assert [type(result) for result in results] == [TransactionTooLarge, TransactionTooLarge, int]
    assert len(store.view.nodes) == 1


async def test_write_that_changes_a_record_twice_is_refused(store: SealedStore) -> None:
    with pytest.raises(InvariantViolation):
        await store.commit(
            Write((Create(build_node_record("n1")), Create(build_node_record("n1"))))
        )


async def test_storage_engine_contains_no_plaintext(tmp_path: Path, lab: StoreFixture) -> None:
    store = await lab.open("manager-canary")
    entry = AuditEntry(
        at=0.0, caller="caller-canary", action="action-canary", resource="res", allowed=True
    )
    canary = Create(NodeRecord(id="id-canary", name="name-canary", created_at=0.0))
    hidden = Create(build_value_record("s-canary", 1, b"value-canary"))
    await store.commit(Write((canary, hidden), audit=(entry,)))
    await lab.put_raw(b"control", b"plain-control")
    files = b"".join(path.read_bytes() for path in tmp_path.iterdir())
    assert b"plain-control" in files
    assert b"canary" not in files


async def test_store_keeps_its_records_when_the_database_is_reopened(
    tmp_path: Path, lab: StoreFixture
) -> None:
    store = await lab.open("m1", "b1")
    await create_node(store, build_node_record("n1"))
    await store.close()
    await lab.engine.close()
    lab.engine = await SqliteEngine.open(tmp_path / "store.db", ManualClock())
    again = await lab.open("m1", "b2")
    await create_node(again, build_node_record("n2"))
    assert set(again.view.nodes) == {"n1", "n2"}
    assert len(again.view.audit_streams) == 2


async def test_manager_reloads_all_records_if_it_missed_changes_that_were_since_compacted(
    lab: StoreFixture,
):
    store, other = await lab.open("m1"), await lab.open("m2")
    kept = await create_node(store, build_node_record("kept"))
    gone = await create_node(store, build_node_record("gone"))
    await other.barrier()
    changes: list[RecordChange] = []
    other.view.subscribe(lambda change: changes.extend(change.changed))
    assert other._running is not None
    other._running.cancel()  # it falls behind
    await asyncio.wait([other._running])
    await store.commit(Write((Replace(kept, build_node_record("kept", name="b")), Remove(gone))))
    await create_node(store, build_node_record("new"))
    await lab.engine.compact(store.view.revision)
    other._running = asyncio.create_task(other._run())
    await other.view.wait_for(store.view.revision, WAIT_S)
    assert other.view.nodes.values() == store.view.nodes.values()
    assert {(c.id, c.before is None, c.after is None) for c in changes if c.kind is Kind.NODE} == {
        ("kept", False, False),
        ("gone", False, True),
        ("new", True, False),
    }
    assert other.view.faults == ()


@pytest.mark.parametrize(
    "record",
    [
        NameRecord(id=name_id(Kind.SECRET, "db"), owner="s1"),
        OperatorRecord(id="ann", role=OperatorRole.MEMBER, created_at=0.0),
        TeamRecord(id="blues", members={}, groups={}, grants={}, created_at=0.0),
        ProjectRecord(id="reds", label="team=red", created_at=0.0),
        SigningPolicyRecord(id=name_id(Kind.SECRET, "db"), name="db", teams={"reds": 1}),
        SignOnRecord(
            id=SIGN_ON_ID, issuer="https://i", client_id="c", name_claim="n", groups_claim="g",
            ttl_s=1.0,
        ),
        RecoveryKeyRecord(
            id="k", public_key=b"k" * 32, proof_key=SecretBytes(b"p" * 32), created_at=0.0,
            created_by="ada",
        ),
    ],
    ids=lambda record: record.kind,
)  # fmt: skip
async def test_record_with_a_reusable_id_can_be_removed_and_recreated(
    lab: StoreFixture, record: Record
) -> None:
    """No manager, running or newly started, may mistake a recreated record for a replay attack."""
    first, second = await lab.open("m1"), await lab.open("m2")
    for store in (first, second, first):
        await store.commit(Write((Create(record),)))
        stored = store.view.table(record.kind).get(record.id)
        assert stored is not None
        await store.commit(Write((Remove(stored),)))
        await asyncio.gather(first.barrier(), second.barrier())
    await first.commit(Write((Create(record),)))
    await second.barrier()
    third = await lab.open("m3")
    for store in (first, second, third):
        await check_against_chains(store)
        assert not store.view.faults
        assert store.view.table(record.kind).get(record.id) is not None


async def test_id_of_a_removed_node_cannot_be_reused(store: SealedStore) -> None:
    stored = await create_node(store, build_node_record("n1"))
    await store.commit(Write((Remove(stored),)))
    with pytest.raises(StaleVersion):
        await store.commit(Write((Create(build_node_record("n1")),)))
    await create_node(store, build_node_record("n2"))
    assert not store.view.faults


class LaggingEngine:
    """Wraps a storage engine to simulate a manager that lags behind the others.

    It delivers no change events until the manager asks for the latest revision with `barrier`.
    """

    def __init__(self, lab: StoreFixture) -> None:
        self._engine = lab.engine
        self.flowing = asyncio.Event()

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def barrier(self) -> int:
        self.flowing.set()
        return await self._engine.barrier()

    async def watch(self, *arguments: Any):
        async for batch in self._engine.watch(*arguments):
            await self.flowing.wait()
            yield batch


async def test_lagging_manager_catches_up_with_changes_that_the_client_has_already_seen(
    lab: StoreFixture,
):
    port = LaggingEngine(lab)
    first, behind = await lab.open("m1"), await lab.open("m2", engine=port)
    seen = first.revision(await first.commit(Write((Create(build_node_record("n1")),))))
    await behind.catch_up(behind.revision(behind.view.revision))
    await behind.catch_up(Revision(Incarnation(0, "earlier"), 10**6))
    await behind.catch_up(Revision(Incarnation(1, "rival"), 10**6))
    assert not port.flowing.is_set()
    await behind.catch_up(seen)
    assert behind.view.nodes.get("n1") is not None


@pytest.mark.parametrize(
    ("seen", "why"),
    [
        (Revision(Incarnation(1, "first"), 10**6), "not reached"),
        (Revision(Incarnation(2, "later"), 1), "older incarnation"),
    ],
)
async def test_manager_is_unavailable_if_it_cannot_catch_up_with_changes_the_client_has_seen(
    store: SealedStore, seen: Revision, why: str
) -> None:
    with pytest.raises(Unavailable, match=why):
        await store.catch_up(seen)


async def test_commit_outcome_is_unknown_if_the_change_does_not_reach_the_cache_in_time(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await lab.open(engine=LaggingEngine(lab))
    monkeypatch.setattr(sealed_store, "APPLY_S", 0.0)
    with pytest.raises(OutcomeUnknown):
        await store.commit(Write((Create(build_node_record("n1")),)))
    with pytest.raises(Unavailable):
        await store.mark()


async def test_conflicting_update_is_not_retried_on_outdated_data(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    behind, decisions = await lab.open("m2", engine=LaggingEngine(lab)), []
    await create_node(await lab.open("m1"), build_node_record("n1"))
    monkeypatch.setattr(sealed_store, "APPLY_S", 0.0)
    with pytest.raises(Unavailable):
        await behind.update(
            lambda view: decisions.append(view) or Write((Create(build_node_record("n1")),))
        )
    assert len(decisions) == 1


async def test_update_with_zero_attempts_raises_invariant_violation(store: SealedStore) -> None:
    with pytest.raises(InvariantViolation):
        await store.update(lambda _view: None, attempts=0)


async def test_transaction_without_changes_is_committed_only_if_it_has_an_audit_entry(
    store: SealedStore,
) -> None:
    before = store.view.revision
    assert await store.commit(Write()) == before
    entry = AuditEntry(at=0.0, caller="ada", action="node.list", resource="node", allowed=True)
    audited = await store.commit(Write(audit=(entry,)))
    assert audited > before
    assert await store.commit(Write(shared_audit=(entry,))) > audited


async def test_writes_and_read_barriers_fail_immediately_without_a_quorum(store: SealedStore):
    store.majority.record(is_lost=True)
    with pytest.raises(NoQuorum):
        await store.commit(Write((Create(build_node_record("n1")),)))
    with pytest.raises(NoQuorum):
        await store.barrier()


async def test_secret_value_altered_or_moved_in_storage_is_not_returned(lab: StoreFixture) -> None:
    store = await lab.open()
    for number, content in (
        (1, encode(build_value_record("other", 1, b"v"))),
        (2, encode(build_value_record("s", 2, b"v"))),
    ):
        key = lab.key(Kind.SECRET_VALUE, f"s/{number}")
        sealed = seal_record(
            lab.keyring, kind=Kind.SECRET_VALUE.value, engine_key=key, generation=1,
            plaintext=content, entropy=lab.entropy,
        )  # fmt: skip
        stored = sealed if number == 1 else sealed[:-1] + bytes([sealed[-1] ^ 1])
        await store.view.wait_for(await lab.put_raw(key, stored), WAIT_S)
        with pytest.raises(IntegrityError):
            store.open_value("s", number)
        assert len(store.view.faults) == number


@pytest.mark.parametrize("damaged", ["the record", "the keyring", "another record"])
async def test_damaged_record_blocks_only_the_writes_that_depend_on_it(
    lab: StoreFixture, damaged: str
) -> None:
    store = await lab.open()
    keys = {"the record": lab.key(Kind.NODE, "n1"), "another record": lab.key(Kind.NODE, "n2")}
    await store.view.wait_for(await lab.put_raw(keys.get(damaged, KEYRING_KEY), b"noise"), WAIT_S)
    refused = pytest.raises(IntegrityError)
    with contextlib.nullcontext() if damaged == "another record" else refused:
        await store.commit(Write((Create(build_node_record("n1")),)))
    assert store.view.faults


async def test_encryption_key_and_root_key_can_be_replaced_while_the_store_is_open(
    lab: StoreFixture,
) -> None:
    first, second = await lab.open("m1"), await lab.open("m2")
    keyring = first.keyring.with_new_epoch(lab.entropy)
    await first.commit(Write((Create(build_node_record("n1")),), keyring=keyring))
    assert first.keyring.current == 2
    assert first.view.nodes.get("n1") is not None
    root_key = SecretBytes(bytes(32))
    for store in (first, second):
        store.expect_root_key(root_key)
    await second.view.wait_for(await first.replace_keyring(keyring, root_key=root_key), WAIT_S)
    assert second.root_key == root_key
    assert second.view.faults == ()
    assert Keyring.unwrap(root_key, second.wrap(keyring)) == keyring


async def test_keyring_cannot_be_replaced_if_the_stored_keyring_is_missing(
    lab: StoreFixture,
) -> None:
    await lab.write_raw(Delete(KEYRING_KEY))
    store = await lab.open()
    with pytest.raises(Locked):
        await store.replace_keyring(store.keyring.with_new_epoch(lab.entropy))


async def test_a_store_without_a_cluster_record_is_unavailable(store: SealedStore) -> None:
    await store.commit(Write((Remove(store.view.cluster[CLUSTER_ID]),)))
    with pytest.raises(Unavailable):
        _ = store.cluster


async def test_closing_the_store_ends_its_background_tasks_and_pending_read_barriers(
    lab: StoreFixture,
):
    called = asyncio.Event()

    class Silent(LaggingEngine):
        async def barrier(self) -> int:
            called.set()
            return await asyncio.Future()

    before = asyncio.all_tasks()
    store = await lab.open(engine=Silent(lab))
    barrier = asyncio.create_task(store.barrier())
    await called.wait()
    await store.close()
    left = asyncio.all_tasks() - before - {barrier}
    barrier.cancel()
    await asyncio.gather(barrier, return_exceptions=True)
    assert left == set()


async def test_crash_of_a_store_background_task_is_raised_to_the_waiting_caller(
    lab: StoreFixture,
):
    class Broken(LaggingEngine):
        def watch(self, *arguments: Any):
            raise ZeroDivisionError

    store = await lab.open(engine=Broken(lab))
    with pytest.raises(ExceptionGroup) as stopped:
        await store.failure()
    assert stopped.group_contains(ZeroDivisionError)


async def test_updates_run_concurrently_unless_they_conflict(store: SealedStore) -> None:
    """Running all updates one at a time would delay unrelated ones, but retrying conflicting
    updates concurrently would make them conflict again.
    """
    seen = []

    def create(name: str, view: View) -> Write:
        seen.append(view.revision)
        return Write((Create(build_node_record(name)),))

    await asyncio.gather(*(store.update(partial(create, name)) for name in ("n1", "n2")))
    assert seen[0] == seen[1]

    def touch(view: View) -> Write:
        seen.append(view.revision)
        return Write((Replace(view.nodes["n1"], build_node_record("n1", name=str(len(seen)))),))

    await asyncio.gather(*(store.update(touch) for _ in range(20)))
    assert len(seen) < 20 * 6


async def test_store_lists_the_epochs_that_open_only_audit_records(lab: StoreFixture) -> None:
    store = await lab.open()
    keyring = store.keyring.with_new_epoch(lab.entropy).with_new_epoch(lab.entropy)
    await store.replace_keyring(dataclasses.replace(keyring, audit_only_below=2))
    assert store.audit_only_epochs == {1}
