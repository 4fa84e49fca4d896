"""The store detects records that an attacker without keys has damaged, swapped or replayed.

Each attack writes directly to the storage engine. It is tried on a running manager, and on one that
starts later if detection needs no history. Other kinds of records must stay readable.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import Compare, Delete, Operation, Outcome, Put
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.seal.envelope import seal_record
from strongroom.cluster.store.records.codec import RECORD_TYPES, encode
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import (
    NameRecord,
    NodeRecord,
    OperatorRecord,
    OperatorRole,
)
from strongroom.cluster.store.records.services import TaskRecord, TaskState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Remove, Replace, Write
from tests.harness.components.stores import (
    StoreFixture,
    UnreliableEngine,
    build_node_record,
    build_secret_record,
    build_value_record,
    open_sqlite_store,
)

WAIT_S = 30.0

Attack = Callable[[StoreFixture, SealedStore], Awaitable[int]]


@pytest.fixture
async def lab(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield lab


@pytest.fixture
async def store(lab: StoreFixture) -> SealedStore:
    """A store with two nodes and two secret values to attack, and a few other records."""
    store = await lab.open("victim")
    records: list[Record] = [
        build_node_record("n1"),
        build_node_record("n2"),
        build_secret_record("s", 1, 2),
    ]
    records += [build_value_record("s", 1, b"one"), build_value_record("s", 2, b"two")]
    records += [build_task("n1"), NameRecord(id="node/a", owner="n1"), build_operator("olga")]
    await store.commit(Write(tuple(map(Create, records))))
    return store


def build_task(node_id: str) -> TaskRecord:
    return TaskRecord(
        id=f"svc.{node_id}",
        service_id="svc",  # type: ignore[arg-type]  # plain ids
        node_id=node_id,  # type: ignore[arg-type]
        state=TaskState.RUNNING,
        created_at=0.0,
    )


def build_operator(name: str) -> OperatorRecord:
    return OperatorRecord(id=name, role=OperatorRole.ADMIN, created_at=0.0)


async def flip_last_bit(lab: StoreFixture, key: bytes) -> int:
    sealed = bytearray((await lab.entry(key)).value)
    sealed[-1] ^= 1
    return await lab.put_raw(key, bytes(sealed))


def refuses_nodes(store: SealedStore, damaged: str = "n1") -> bool:
    """Assert that reading node records from `store` raises IntegrityError.

    Return True if node records are the only kind that the store reports as corrupt.
    """
    assert store.view.secrets.get("s") is not None
    with pytest.raises(IntegrityError, match="'node'"):
        store.view.nodes.get(damaged)
    with pytest.raises(IntegrityError, match="'node'"):
        store.view.nodes.values()
    return {kind for kind, _ in store.view.faults} == {Kind.NODE}


async def attack_damage(lab: StoreFixture, _store: SealedStore) -> int:
    return await flip_last_bit(lab, lab.key(Kind.NODE, "n1"))


async def attack_truncate(lab: StoreFixture, _store: SealedStore) -> int:
    key = lab.key(Kind.NODE, "n1")
    return await lab.put_raw(key, (await lab.entry(key)).value[:20])


async def attack_empty(lab: StoreFixture, _store: SealedStore) -> int:
    return await lab.put_raw(lab.key(Kind.NODE, "n1"), b"")


async def attack_swap(lab: StoreFixture, _store: SealedStore) -> int:
    first_key, second_key = lab.key(Kind.NODE, "n1"), lab.key(Kind.NODE, "n2")
    first, second = await lab.entry(first_key), await lab.entry(second_key)
    await lab.put_raw(first_key, second.value)
    return await lab.put_raw(second_key, first.value)


async def attack_other_kind(lab: StoreFixture, _store: SealedStore) -> int:
    sealed = (await lab.entry(lab.key(Kind.SECRET, "s"))).value
    return await lab.put_raw(lab.key(Kind.NODE, "n1"), sealed)


async def attack_copy(lab: StoreFixture, _store: SealedStore) -> int:
    sealed = (await lab.entry(lab.key(Kind.NODE, "n1"))).value
    return await lab.put_raw(lab.key(Kind.NODE, "n3"), sealed)


async def attack_mislabel(lab: StoreFixture, _store: SealedStore) -> int:
    """Store node n2's record under n1's id, validly encrypted, as a bug in a manager might."""
    key = lab.key(Kind.NODE, "n1")
    sealed = seal_record(
        lab.keyring,
        kind=Kind.NODE.value,
        engine_key=key,
        generation=9,
        plaintext=encode(build_node_record("n2")),
        entropy=lab.entropy,
    )
    return await lab.put_raw(key, sealed)


DAMAGE, EXCHANGE = pytest.mark.threat("T-02"), pytest.mark.threat("T-03")
ATTACKS = [
    pytest.param(attack_damage, marks=DAMAGE),
    pytest.param(attack_truncate, marks=DAMAGE),
    pytest.param(attack_empty, marks=DAMAGE),
    pytest.param(attack_swap, marks=EXCHANGE),
    pytest.param(attack_other_kind, marks=EXCHANGE),
    pytest.param(attack_copy, marks=EXCHANGE),
    pytest.param(attack_mislabel, marks=EXCHANGE),
]


@pytest.mark.threat("T-02")
@pytest.mark.parametrize("attack", ATTACKS)
async def test_running_manager_refuses_tampered_record(
    lab: StoreFixture, store: SealedStore, attack: Attack
) -> None:
    await store.view.wait_for(await attack(lab, store), WAIT_S)
    damaged = "n3" if attack is attack_copy else "n1"
    assert refuses_nodes(store, damaged)
    with pytest.raises(IntegrityError):
        await store.commit(Write((Create(build_node_record(damaged)),)))
    await store.commit(Write((Create(build_node_record("n9")),)))
    assert store.view.nodes.get("n9") is not None


@pytest.mark.threat("T-02")
@pytest.mark.parametrize("attack", ATTACKS)
async def test_starting_manager_refuses_tampered_record(
    lab: StoreFixture, store: SealedStore, attack: Attack
) -> None:
    await attack(lab, store)
    assert refuses_nodes(await lab.open("late"), "n3" if attack is attack_copy else "n1")


class ForgingEngine(UnreliableEngine):
    """Wraps a real storage engine, and alters every value that is written to the key `victim`."""

    def __init__(self, lab: StoreFixture, victim: bytes, forge: Callable[[bytes], bytes]) -> None:
        super().__init__(lab.engine)
        self._victim = victim
        self._forge = forge

    async def transact(
        self, request_id: bytes, compares: tuple[Compare, ...], operations: tuple[Operation, ...]
    ) -> Outcome:
        """Pass the transaction to the real storage engine, but alter any value for the targeted
        key.
        """
        forged = tuple(
            Put(operation.key, self._forge(operation.value))
            if isinstance(operation, Put) and operation.key == self._victim
            else operation
            for operation in operations
        )
        return await super().transact(request_id, compares, forged)


@pytest.mark.threat("T-02")
@pytest.mark.parametrize("place", [0, 12, 20, 50, -1, None])
async def test_manager_detects_that_storage_engine_altered_a_written_record(
    lab: StoreFixture, place: int | None
) -> None:
    """A manager must not trust a record just because it wrote it: the stored bytes may differ."""

    def forge(sealed: bytes) -> bytes:
        changed = bytearray(sealed)
        if place is not None:
            changed[place] ^= 1
        return bytes(changed)

    engine = ForgingEngine(lab, lab.key(Kind.NODE, "n1"), forge)
    store = await lab.open("victim", engine=engine)  # type: ignore[arg-type]  # a port
    await store.commit(
        Write((Create(build_node_record("n1")), Create(build_secret_record("s", 1))))
    )
    if place is None:
        assert store.view.nodes.get("n1") is not None, "the control"
        assert not store.view.faults
    else:
        assert refuses_nodes(store)


@pytest.mark.threat("T-02")
async def test_changing_any_byte_of_stored_record_is_detected(
    lab: StoreFixture, store: SealedStore
) -> None:
    victims = [
        (Kind.NODE, "n1"),
        (Kind.SECRET, "s"),
        (Kind.NAME, "node/a"),
        (Kind.OPERATOR, "olga"),
    ]
    for kind, record_id in victims:
        key = lab.key(kind, record_id)
        sealed = (await lab.entry(key)).value
        for place in range(len(sealed)):
            changed = bytearray(sealed)
            changed[place] ^= 0x01
            entry = await lab.entry(key)
            forged = type(entry)(key, bytes(changed), entry.create_revision, entry.mod_revision)
            fresh = await build_empty_store(lab, store)
            assert fresh._ingest._open_or_report(kind, forged) is None
            assert [kind for kind, _ in fresh.view.faults] == [kind]
        control = await build_empty_store(lab, store)
        assert control._ingest._open_or_report(kind, await lab.entry(key)) is not None
        assert control.view.faults == ()


async def build_empty_store(lab: StoreFixture, store: SealedStore) -> SealedStore:
    """Return an empty store with the encryption keys of `store`, for decrypting single entries."""
    return SealedStore(
        lab.engine,
        store._cell,
        manager_id="probe",  # type: ignore[arg-type]  # a plain id
        boot="b",
        clock=lab.clock,
        entropy=lab.entropy,
    )


# --- secret values: sealed in memory, judged when they are asked for ----------------------------


@pytest.mark.threat("T-02")
async def test_changing_any_byte_of_encrypted_secret_value_is_detected(
    lab: StoreFixture, store: SealedStore
) -> None:
    key = lab.key(Kind.SECRET_VALUE, "s/1")
    row = store.view.secret_values.rows[key]
    assert store.open_value("s", 1).reveal() == b"one"  # type: ignore[arg-type]  # plain ids
    for place in range(len(row.sealed)):
        changed = bytearray(row.sealed)
        changed[place] ^= 0x01
        fresh = await build_empty_store(lab, store)
        forged = type(row)(bytes(changed), row.generation, row.mod_revision, row.epoch)
        fresh.view.secret_values.rows[key] = forged
        with pytest.raises(IntegrityError):
            fresh.open_value("s", 1)  # type: ignore[arg-type]  # plain ids
        assert [kind for kind, _ in fresh.view.faults] == [Kind.SECRET_VALUE]


@pytest.mark.threat("T-03")
@pytest.mark.parametrize("late", [False, True])
@pytest.mark.threat("T-03")
async def test_secret_values_swapped_in_the_store_are_not_sent_to_nodes(
    lab: StoreFixture, store: SealedStore, *, late: bool
) -> None:
    first_key, second_key = lab.key(Kind.SECRET_VALUE, "s/1"), lab.key(Kind.SECRET_VALUE, "s/2")
    first, second = await lab.entry(first_key), await lab.entry(second_key)
    await lab.put_raw(first_key, second.value)
    await store.view.wait_for(await lab.put_raw(second_key, first.value), WAIT_S)
    judge = await lab.open("late") if late else store
    for number in (1, 2):
        with pytest.raises(IntegrityError, match="secret"):
            judge.open_value("s", number)  # type: ignore[arg-type]  # plain ids
    assert {kind for kind, _ in judge.view.faults} == {Kind.SECRET_VALUE}


@pytest.mark.threat("T-03")
async def test_secret_value_copied_to_another_version_number_is_refused(
    lab: StoreFixture, store: SealedStore
) -> None:
    key = lab.key(Kind.SECRET_VALUE, "s/1")
    sealed = seal_record(
        lab.keyring,
        kind=Kind.SECRET_VALUE.value,
        engine_key=key,
        generation=9,
        plaintext=encode(build_value_record("s", 2, b"two")),
        entropy=lab.entropy,
    )
    await store.view.wait_for(await lab.put_raw(key, sealed), WAIT_S)
    with pytest.raises(IntegrityError):
        store.open_value("s", 1)  # type: ignore[arg-type]  # plain ids
    assert [kind for kind, _ in store.view.faults] == [Kind.SECRET_VALUE]


# --- replays ------------------------------------------------------------------------------------


async def revoke_node(store: SealedStore) -> None:
    """Revoke node n1, which is a change that an attacker would like to undo."""
    stored = store.view.nodes.get("n1")
    assert stored is not None
    revoked = NodeRecord(id="n1", name="n1", created_at=0.0, revoked_at=1.0)
    await store.commit(Write((Replace(stored, revoked),)))


@pytest.mark.threat("T-04")
async def test_replay_of_an_outdated_store_record_is_refused(lab: StoreFixture, store: SealedStore):
    key = lab.key(Kind.NODE, "n1")
    old = (await lab.entry(key)).value
    await revoke_node(store)
    await store.view.wait_for(await lab.put_raw(key, old), WAIT_S)
    assert refuses_nodes(store)


@pytest.mark.threat("T-04")
async def test_replay_of_an_outdated_record_is_refused_even_after_the_manager_reloads_the_store(
    lab: StoreFixture, store: SealedStore
) -> None:
    key = lab.key(Kind.NODE, "n1")
    old = (await lab.entry(key)).value
    await revoke_node(store)
    await pause_watch(store)
    revision = await lab.put_raw(key, old)
    await lab.engine.compact(revision)
    resume_watch(store)
    await store.view.wait_for(revision, WAIT_S)
    assert refuses_nodes(store)


@pytest.mark.threat("T-04")
async def test_replay_of_a_deleted_record_is_refused_even_if_manager_missed_the_deletion(
    lab: StoreFixture, store: SealedStore
) -> None:
    other = await lab.open("other")
    key = lab.key(Kind.NODE, "n1")
    old = (await lab.entry(key)).value
    await pause_watch(store)
    await remove_record(other, Kind.NODE, "n1")
    revision = await lab.put_raw(key, old)
    await lab.engine.compact(revision)
    resume_watch(store)
    await store.view.wait_for(revision, WAIT_S)
    assert refuses_nodes(store)


async def pause_watch(store: SealedStore) -> None:
    assert store._running is not None
    store._running.cancel()
    await asyncio.wait([store._running])


def resume_watch(store: SealedStore) -> None:
    store._running = asyncio.create_task(store._run())


@pytest.mark.threat("T-04")
async def test_replay_of_removed_record_is_refused(lab: StoreFixture, store: SealedStore) -> None:
    key = lab.key(Kind.NODE, "n1")
    old = (await lab.entry(key)).value
    stored = store.view.nodes.get("n1")
    assert stored is not None
    await store.commit(Write((Remove(stored),)))
    assert store.view.nodes.get("n1") is None
    await store.view.wait_for(await lab.put_raw(key, old), WAIT_S)
    assert refuses_nodes(store)


async def remove_record(store: SealedStore, kind: Kind, record_id: str) -> None:
    stored = store.view.table(kind).get(record_id)
    assert stored is not None
    await store.commit(Write((Remove(stored),)))


@pytest.mark.threat("T-04")
@pytest.mark.parametrize(
    ("kind", "record"),
    [
        (Kind.TASK, build_task("n1")),
        (Kind.NAME, NameRecord(id="node/a", owner="n1")),
        (Kind.OPERATOR, build_operator("olga")),
    ],
)
@pytest.mark.threat("T-04")
async def test_deleted_record_can_be_created_anew_but_its_old_ciphertext_is_refused(
    lab: StoreFixture, store: SealedStore, kind: Kind, record: Record
) -> None:
    key = lab.key(kind, record.id)
    earlier = [(await lab.entry(key)).value]
    await remove_record(store, kind, record.id)
    await store.commit(Write((Create(record),)))  # the control: created anew by a manager
    assert store.view.table(kind).get(record.id) is not None
    earlier.append((await lab.entry(key)).value)
    await remove_record(store, kind, record.id)
    assert not store.view.faults
    for old in earlier:
        await store.view.wait_for(await lab.put_raw(key, old), WAIT_S)
        await store.view.wait_for(await lab.write_raw(Delete(key)), WAIT_S)
    assert {fault[0] for fault in store.view.faults} == {kind}
    assert len(store.view.faults) == 2
    with pytest.raises(IntegrityError):
        store.view.table(kind).get(record.id)


@pytest.mark.threat("T-04")
async def test_manager_refuses_store_that_was_rolled_back_entirely(
    tmp_path: Path, lab: StoreFixture, store: SealedStore, seed: int
) -> None:
    (tmp_path / "old").mkdir()
    async with open_sqlite_store(tmp_path / "old", seed) as restored:
        store._ingest._engine = restored.engine
        with pytest.raises(IntegrityError):
            await store._ingest.load()
        for kind in RECORD_TYPES:
            with pytest.raises(IntegrityError):
                store.view.check(kind)
