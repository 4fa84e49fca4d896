"""A background job trims the audit log, and deletes old encryption keys that no record uses."""

from pathlib import Path

import pytest

from strongroom.cluster.control.duties.audit import AuditDuty, TrimLimits
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.engine.interface import Compare, Delete
from strongroom.cluster.protocol.errors import Conflict, IntegrityError
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.audit_export import ExportReader
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.key_epochs import reseal
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import check_against_chains, checkpoint_of
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.stores import StoreFixture, build_node_record
from tests.unit.control.lab import MANAGER, TRUST_DOMAIN

NEVER = TrimLimits(records=1_000_000, share=1.0)


@pytest.fixture
async def store(stores: StoreFixture) -> SealedStore:
    return await stores.open(MANAGER)


def build_duty(
    stores: StoreFixture,
    store: SealedStore,
    directory: Path,
    limits: TrimLimits | None = None,
    guards: tuple[Compare, ...] = (),
) -> AuditDuty:
    identity = SpiffeId(TRUST_DOMAIN, IdentityKind.MANAGER, MANAGER)
    principal = Principal(identity, str(identity), Role.MANAGER)
    trim = AuditTrim(store, stores.clock, stores.entropy, directory / "audit", ManagerId(MANAGER))
    return AuditDuty(trim, stores.clock, principal, guards, limits)


async def write_records(store: SealedStore, count: int) -> None:
    """Commit `count` transactions to the store, each of which writes the same node record."""
    for number in range(count):
        stored = store.view.nodes.get("n1")
        record = build_node_record("n1", name=f"n1-{number}")
        await store.commit(Write((Create(record) if stored is None else Replace(stored, record),)))


async def count_audit_records(stores: StoreFixture, store: SealedStore) -> int:
    pages = [
        await stores.engine.list_page(store.keyring.stream_prefix(stream), limit=10_000)
        for stream in store.view.audit_streams
    ]
    return sum(len(page.entries) for page in pages)


async def find_damaged_kinds(stores: StoreFixture) -> set[str]:
    fresh = await stores.open("m9", "fresh")
    await check_against_chains(fresh)
    return {kind for kind, _ in fresh.view.faults}


async def test_audit_log_stays_bounded_over_many_transactions(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    duty = build_duty(stores, store, tmp_path, TrimLimits(records=40))
    most = 0
    for _ in range(60):
        await write_records(store, 10)
        most = max(most, await count_audit_records(stores, store))
        await duty.look()
    assert most < 60
    checkpoint = checkpoint_of(store)
    assert checkpoint is not None
    assert checkpoint.number > 10
    assert await find_damaged_kinds(stores) == set()
    kept = [
        link
        for path in (tmp_path / "audit").iterdir()
        for link in ExportReader(path, stores.root_key).read_records()
    ]
    assert len(kept) + await count_audit_records(stores, store) > 600


async def test_audit_log_below_its_limits_is_not_trimmed(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await write_records(store, 20)
    await build_duty(stores, store, tmp_path, NEVER).look()
    assert checkpoint_of(store) is None
    assert not (tmp_path / "audit").exists()


async def test_audit_log_is_trimmed_when_it_exceeds_its_share_of_the_storage_quota(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await write_records(store, 20)
    await build_duty(stores, store, tmp_path, TrimLimits(share=0.000_001)).look()
    assert checkpoint_of(store) is not None


async def rotate_record_key(stores: StoreFixture, store: SealedStore) -> None:
    await store.replace_keyring(store.keyring.with_new_epoch(stores.entropy))


async def test_old_encryption_key_is_deleted_once_its_records_are_reencrypted(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    duty = build_duty(stores, store, tmp_path, NEVER)
    await write_records(store, 10)
    await rotate_record_key(stores, store)
    await duty.look()
    # Records still use the old epoch, so it stays, and trimming the audit would not free it.
    assert set(store.keyring.epochs) == {1, 2}
    assert checkpoint_of(store) is None
    async for _ in reseal(store):
        pass
    await duty.look()
    assert set(store.keyring.epochs) == {2}
    fresh = await stores.open("m2", "b2", keyring=store.keyring)
    await check_against_chains(fresh)
    assert fresh.view.faults == ()
    (path,) = (tmp_path / "audit").iterdir()
    assert sum(1 for _ in ExportReader(path, stores.root_key).read_records()) > 10


async def test_deletion_of_unused_encryption_keys_is_recorded_in_the_audit_log(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    for _ in range(3):
        await write_records(store, 3)
        await rotate_record_key(stores, store)
    async for _ in reseal(store):
        pass
    await build_duty(stores, store, tmp_path, NEVER).look()
    assert set(store.keyring.epochs) == {4}
    dropped = [
        entry.detail
        for stream in store.view.audit_streams
        async for link in read_chain(stores.engine, store.keyring, stream)
        for entry in link.entries
        if entry.action == "key.drop"
    ]
    assert sorted(dropped) == ["1", "2", "3"]


async def test_audit_log_of_a_damaged_store_is_not_trimmed(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await write_records(store, 20)
    await stores.write_raw(Delete(stores.key(Kind.NODE, "n1")))
    await store.barrier()
    duty = build_duty(stores, store, tmp_path, TrimLimits(records=1))
    with pytest.raises(IntegrityError):
        await duty.look()
    assert [kind for kind, _ in store.view.faults] == [Kind.NODE]
    assert checkpoint_of(store) is None
    assert await count_audit_records(stores, store) >= 20


async def test_audit_trimming_job_survives_a_damaged_store_and_an_unwritable_directory(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await write_records(store, 20)
    (tmp_path / "audit").write_text("in the way")
    duty = build_duty(stores, store, tmp_path, TrimLimits(records=1))
    await duty._try_look()
    assert checkpoint_of(store) is None
    (tmp_path / "audit").unlink()
    await duty._try_look()
    checkpoint = checkpoint_of(store)
    assert checkpoint is not None
    await write_records(store, 20)
    await stores.write_raw(Delete(stores.key(Kind.NODE, "n1")))
    await store.barrier()
    for _ in range(2):
        await duty._try_look()
    assert checkpoint_of(store) == checkpoint
    assert [kind for kind, _ in store.view.faults] == [Kind.NODE]


async def test_audit_trimming_job_fails_with_conflict_after_its_manager_loses_leadership(
    stores: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await write_records(store, 20)
    leadership = await stores.engine.campaign("placement", MANAGER, 5.0)
    await leadership.resign()
    duty = build_duty(stores, store, tmp_path, TrimLimits(records=1), (leadership.guard,))
    with pytest.raises(Conflict):
        await duty._try_look()
    assert checkpoint_of(store) is None
