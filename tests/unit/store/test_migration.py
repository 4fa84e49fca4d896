"""Copying a store to another engine keeps its records and audit log, under new encryption keys."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import Delete, Engine, Put
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.protocol.errors import AlreadyExists, IntegrityError, OpenFailed
from strongroom.cluster.seal.envelope import open_record, peek
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.migration import StoreCopy, engine_source, keyring_for_copy
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.start_check import summarize_chains
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.stores import (
    StoreFixture,
    build_node_record,
    build_secret_record,
    build_value_record,
    open_sqlite_store,
)
from tests.harness.fakes.clock import ManualClock

CANARY = b"canary-value"


Content = dict[bytes, tuple[str, int, bytes]]


async def read_content(engine: Engine, keyring: Keyring) -> Content:
    """Decrypt every stored record, including the audit log.

    Return a dictionary from each storage key to the record's (kind, write count, plaintext).
    """
    found = {}
    async for kind, key, sealed in engine_source(engine, keyring)():
        opened = open_record(keyring, kind=kind, engine_key=key, sealed=sealed)
        found[key] = kind, opened.generation, opened.plaintext
    return found


@dataclass
class Migration:
    """A test setup for migrating a store with sample records to an empty database with new keys."""

    lab: StoreFixture
    target: SqliteEngine
    fresh: Keyring

    def build_copy(self) -> StoreCopy:
        source = engine_source(self.lab.engine, self.lab.keyring)
        return StoreCopy(source, self.target, self.lab.keyring, self.fresh, self.lab.entropy)

    async def read_source(self) -> Content:
        return await read_content(self.lab.engine, self.lab.keyring)

    async def read_target(self) -> Content:
        return await read_content(self.target, self.fresh)

    async def run(self) -> list[int]:
        return [done async for done in self.build_copy().run(self.lab.root_key)]


@pytest.fixture
async def migration(tmp_path: Path, seed: int) -> AsyncIterator[Migration]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        store = await lab.open("m1")
        entry = AuditEntry(at=0.0, caller="c", action="a", resource="r", allowed=True)
        await store.commit(
            Write(
                (Create(build_secret_record("s", 1)), Create(build_value_record("s", 1, CANARY))),
                (entry,),
            )
        )
        for number in range(120):
            await store.commit(Write((Create(build_node_record(f"n{number}")),), (entry,)))
        for name in ("one", "two", "three"):
            stored = store.view.nodes.get("n0")
            assert stored is not None
            await store.commit(Write((Replace(stored, build_node_record("n0", name=name)),)))
        await store.close()
        (tmp_path / "target").mkdir()
        target = await SqliteEngine.open(tmp_path / "target" / "store.db", ManualClock())
        yield Migration(lab, target, keyring_for_copy(lab.keyring, lab.entropy))
        await target.close()


async def test_copied_store_has_the_same_records_and_valid_audit_chains(
    migration: Migration,
) -> None:
    before = await migration.read_source()
    progress = await migration.run()
    assert progress == sorted(progress)
    assert progress[-1] == len(before)
    assert await migration.read_target() == before
    wrapped = await load_wrapped_keyring(migration.target)
    assert wrapped is not None
    keyring = Keyring.unwrap(migration.lab.root_key, wrapped)
    copied = await migration.lab.open("m1", keyring=keyring, engine=migration.target, boot="later")
    stored = copied.view.nodes.get("n0")
    assert stored is not None
    assert stored.record.name == "three"
    assert stored.generation == 4
    assert copied.open_value("s", 1).reveal() == CANARY  # type: ignore[arg-type]  # plain ids
    chains = await summarize_chains(copied)
    assert chains.wrong == []
    assert chains.audit_record_count > 120
    await copied.commit(Write((Create(build_node_record("after")),)))
    assert (await summarize_chains(copied)).wrong == []


@pytest.mark.threat("T-51")
async def test_original_and_migrated_stores_cannot_decrypt_each_others_records(
    migration: Migration,
):
    await migration.run()
    key = migration.lab.key(Kind.NODE, "n0")
    old, new = await migration.lab.engine.read(key), await migration.target.read(key)
    assert old is not None
    assert new is not None
    assert peek(new.value).epoch == migration.fresh.current == migration.lab.keyring.current + 1
    for keyring, sealed in ((migration.fresh, old.value), (migration.lab.keyring, new.value)):
        with pytest.raises(OpenFailed):
            open_record(keyring, kind="node", engine_key=key, sealed=sealed)


async def test_store_migration_preserves_the_order_of_audit_records(
    migration: Migration,
) -> None:
    other = await migration.lab.open("m2")
    for number in range(3):
        await other.commit(Write((Create(build_node_record(f"by-m2-{number}")),)))
        stored = other.view.nodes.get("n0")
        assert stored is not None
    await other.close()
    await migration.run()
    orders = []
    for engine in (migration.lab.engine, migration.target):
        page = await engine.list_page(b"")
        streams = [migration.fresh.stream_prefix(s) for s in other.view.audit_streams]
        links = [e for e in page.entries if e.key[:16] in streams]
        revisions = [link.mod_revision for link in links]
        assert len(set(revisions)) == len(revisions)
        orders.append([e.key for e in sorted(links, key=lambda link: link.mod_revision)])
    assert orders[0] == orders[1]
    assert len(orders[0]) > 120


async def test_verifying_a_migrated_store_detects_a_missing_or_altered_record(
    migration: Migration,
) -> None:
    copy = migration.build_copy()
    assert [done async for done in copy.run(migration.lab.root_key)]
    await copy.compare()
    key = migration.lab.key(Kind.NODE, "n7")
    entry, other = (
        await migration.target.read(key),
        await migration.target.read(migration.lab.key(Kind.NODE, "n8")),
    )
    assert entry is not None
    assert other is not None
    for wrong in (Delete(key), Put(key, other.value)):
        await migration.target.transact(migration.lab.entropy.token(16), (), [wrong])
        with pytest.raises(IntegrityError, match="differs"):
            await copy.compare()
    await migration.target.transact(migration.lab.entropy.token(16), (), [Put(key, entry.value)])
    await copy.compare()


async def test_migration_does_not_overwrite_a_destination_that_already_has_a_store(
    migration: Migration,
):
    await migration.run()
    with pytest.raises(AlreadyExists):
        await migration.run()


async def test_store_migration_fails_on_a_damaged_record(migration: Migration) -> None:
    key = migration.lab.key(Kind.NODE, "n3")
    sealed = bytearray((await migration.lab.entry(key)).value)
    sealed[-1] ^= 1
    await migration.lab.put_raw(key, bytes(sealed))
    with pytest.raises(IntegrityError):
        await migration.run()
