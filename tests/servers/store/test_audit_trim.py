"""Trimming moves audit records to an export file, and the startup check still finds tampering."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import Delete, Engine, Operation, Outcome, Page
from strongroom.cluster.host.durable import PART
from strongroom.cluster.protocol.errors import AuditChainBroken, Conflict, Unavailable
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store import audit_trim
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.audit_export import ExportReader
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.audit import (
    CHECKPOINT_ID,
    AuditCheckpointRecord,
    AuditEntry,
    AuditRecord,
)
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import check_against_chains, checkpoint_of
from strongroom.cluster.store.steps import Create, Remove, Replace, Write
from tests.harness.components.stores import StoreFixture, build_node_record, initialise_store
from tests.harness.servers.etcd_cluster import etcd_cluster

MANAGER = ManagerId("m1")


def build_entry(detail: str) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="m1", action="audit.trim", resource="audit", allowed=True, detail=detail
    )


def build_trimmer(lab: StoreFixture, store: SealedStore, directory: Path) -> AuditTrim:
    return AuditTrim(store, lab.clock, lab.entropy, directory / "audit", MANAGER)


async def trim(lab: StoreFixture, store: SealedStore, directory: Path) -> AuditCheckpointRecord:
    return await build_trimmer(lab, store, directory).trim((), build_entry)


async def create_nodes(store: SealedStore, *names: str) -> None:
    for name in names:
        await store.commit(Write((Create(build_node_record(name)),)))


async def rename(store: SealedStore, name: str) -> None:
    stored = store.view.nodes.get(name)
    assert stored is not None
    await store.commit(Write((Replace(stored, build_node_record(name, name="renamed")),)))


async def remove(store: SealedStore, name: str) -> None:
    stored = store.view.nodes.get(name)
    assert stored is not None
    await store.commit(Write((Remove(stored),)))


async def read_audit(lab: StoreFixture, store: SealedStore) -> dict[tuple[str, int], AuditRecord]:
    """Return every audit record in the store, by stream and sequence number."""
    await store.barrier()
    return {
        (stream, link.sequence): link
        for stream in store.view.audit_streams
        async for link in read_chain(lab.engine, store.keyring, stream)
    }


def read_exports(lab: StoreFixture, directory: Path) -> dict[tuple[str, int], AuditRecord]:
    """Return the audit records that were moved from the store to export files under `directory`.
    Also verify that each file continues where the previous one ends.
    """
    found = {}
    behind = None
    for path in sorted((directory / "audit").glob("*.links")):
        reader = ExportReader(path, lab.root_key, behind)
        for link in reader.read_records():
            found[f"audit/{link.manager_id}/{link.boot}/{link.lane}", link.sequence] = link
        behind = reader.checkpoint
    return found


async def find_faults(lab: StoreFixture) -> set[str]:
    """Check the store's records against the audit log, as a starting manager does. Return the kinds
    of the records that do not match the log.
    """
    store = await lab.open("m9", "fresh")
    await check_against_chains(store)
    await store.close()
    return {kind for kind, _ in store.view.faults}


async def test_trim_moves_audit_records_from_store_to_export(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await create_nodes(store, *(f"n{number}" for number in range(20)))
    before = await read_audit(lab, store)
    checkpoint = await trim(lab, store, tmp_path)
    assert read_exports(lab, tmp_path) == before
    left = await read_audit(lab, store)
    assert not left.keys() & before.keys()
    assert any(entry.action == "audit.trim" for link in left.values() for entry in link.entries)
    assert checkpoint == checkpoint_of(store)
    assert await find_faults(lab) == set()


async def test_each_audit_trim_continues_where_the_previous_trim_ended(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    seen: dict[tuple[str, int], AuditRecord] = {}
    for round_number in range(4):
        await create_nodes(store, *(f"n{round_number}-{number}" for number in range(10)))
        await rename(store, f"n{round_number}-1")
        await remove(store, f"n{round_number}-2")
        seen |= await read_audit(lab, store)
        await trim(lab, store, tmp_path)
        assert await find_faults(lab) == set()
    assert read_exports(lab, tmp_path) == seen
    assert len(store.view.audit_summaries) == 1
    stored = store.view.audit_checkpoints.get(CHECKPOINT_ID)
    assert stored is not None
    assert stored.record.number == 4


async def test_export_is_encrypted_and_readable_only_by_owner(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    entry = AuditEntry(at=0.0, caller="CANARY", action="a", resource="r", allowed=True)
    await store.commit(Write((Create(build_node_record("n1")),), (entry,)))
    await trim(lab, store, tmp_path)
    (path,) = (tmp_path / "audit").iterdir()
    assert path.stat().st_mode & 0o777 == 0o600
    assert path.parent.stat().st_mode & 0o777 == 0o700
    assert b"CANARY" not in path.read_bytes()
    assert "CANARY" in {
        e.caller for link in read_exports(lab, tmp_path).values() for e in link.entries
    }


@pytest.mark.parametrize("damage", ["cut", "flipped", "grown"])
async def test_damaged_export_fails_verification(
    lab: StoreFixture, store: SealedStore, tmp_path: Path, damage: str
) -> None:
    await create_nodes(store, "n1", "n2", "n3")
    await trim(lab, store, tmp_path)
    (path,) = (tmp_path / "audit").iterdir()
    whole = path.read_bytes()
    middle = len(whole) // 2
    changed = {
        "cut": whole[:middle],
        "flipped": whole[:middle] + bytes([whole[middle] ^ 1]) + whole[middle + 1 :],
        "grown": whole + b"\x00",
    }
    path.write_bytes(changed[damage])
    with pytest.raises(AuditChainBroken):
        list(ExportReader(path, lab.root_key).read_records())


# --- tampering with a trimmed store ---


async def write_trimmed_history(
    lab: StoreFixture, store: SealedStore, directory: Path
) -> dict[str, bytes]:
    """Create node records, and change some before and one after the audit log is trimmed.

    Return the original ciphertext of each changed record, by node name, so that a test can put an
    outdated record back.
    """
    await create_nodes(store, "old", "gone", "kept", "later")
    states = {
        name: (await lab.entry(lab.key(Kind.NODE, name))).value for name in ("old", "gone", "later")
    }
    await rename(store, "old")
    await remove(store, "gone")
    await trim(lab, store, directory)
    await rename(store, "later")
    await store.close()
    return states


@pytest.mark.parametrize("name", ["old", "gone", "later"])
async def test_replacing_a_record_with_an_old_copy_is_detected_after_the_audit_log_is_trimmed(
    lab: StoreFixture, store: SealedStore, tmp_path: Path, name: str
) -> None:
    states = await write_trimmed_history(lab, store, tmp_path)
    assert await find_faults(lab) == set()
    await lab.put_raw(lab.key(Kind.NODE, name), states[name])
    assert await find_faults(lab) == {Kind.NODE}


@pytest.mark.parametrize("name", ["old", "kept", "later"])
async def test_deleted_record_is_detected_after_trim(
    lab: StoreFixture, store: SealedStore, tmp_path: Path, name: str
) -> None:
    await write_trimmed_history(lab, store, tmp_path)
    await lab.write_raw(Delete(lab.key(Kind.NODE, name)))
    assert await find_faults(lab) == {Kind.NODE}


async def test_deleted_audit_record_after_checkpoint_is_detected(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await create_nodes(store, "n1", "n2")
    await trim(lab, store, tmp_path)
    await create_nodes(store, *(f"m{number}" for number in range(8)))
    first = min(await read_audit(lab, store))
    await store.close()
    await lab.write_raw(Delete(lab.keyring.stream_key(*first)))
    assert "audit" in await find_faults(lab)


async def test_deleting_the_audit_entry_of_the_latest_store_change_is_detected(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await create_nodes(store, "n1")
    await trim(lab, store, tmp_path)
    await rename(store, "n1")
    newest = {stream: sequence for stream, sequence in sorted(await read_audit(lab, store))}  # noqa: C416  # the last of each stream
    await store.close()
    await lab.write_raw(*(Delete(lab.keyring.stream_key(*last)) for last in newest.items()))
    assert Kind.NODE in await find_faults(lab)


async def test_replacing_the_audit_checkpoint_with_an_old_copy_is_detected(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await create_nodes(store, "n1")
    await trim(lab, store, tmp_path)
    key = lab.key(Kind.AUDIT_CHECKPOINT, CHECKPOINT_ID)
    old = (await lab.entry(key)).value
    await create_nodes(store, "n2")
    await trim(lab, store, tmp_path)
    await store.close()
    await lab.put_raw(key, old)
    assert "audit" in await find_faults(lab)


@pytest.mark.parametrize("kind", [Kind.AUDIT_CHECKPOINT, Kind.AUDIT_SUMMARY])
async def test_integrity_check_detects_a_deleted_checkpoint_or_summary_of_the_trimmed_audit_log(
    lab: StoreFixture, store: SealedStore, tmp_path: Path, kind: Kind
) -> None:
    await create_nodes(store, "n1")
    await trim(lab, store, tmp_path)
    (record_id,) = store.view.table(kind)
    await store.close()
    await lab.write_raw(Delete(lab.key(kind, record_id)))
    assert "audit" in await find_faults(lab)


async def test_tampered_store_is_not_trimmed(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await create_nodes(store, "n1")
    old = (await lab.entry(lab.key(Kind.NODE, "n1"))).value
    await rename(store, "n1")
    await store.close()
    await lab.put_raw(lab.key(Kind.NODE, "n1"), old)
    fresh = await lab.open("m2", "b2")
    before = await read_audit(lab, fresh)
    with pytest.raises(AuditChainBroken):
        await trim(lab, fresh, tmp_path)
    assert [kind for kind, _ in fresh.view.faults] == [Kind.NODE]
    assert (await read_audit(lab, fresh)).items() >= before.items()
    assert list((tmp_path / "audit").iterdir()) == []


# --- stopped at any step ---


class Stopped(Exception):  # noqa: N818  # simulates a crash
    """Raised to simulate a crash of the manager."""


class DyingEngine:
    """Wraps a real storage engine, and simulates a crash once `left` transactions have succeeded.
    `after` says whether the next transaction is still committed before the crash.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.left = -1
        self.after = False

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def transact(
        self, request_id: bytes, compares: tuple[object, ...], operations: tuple[Operation, ...]
    ) -> Outcome:
        """Forward the first `self.left` transactions to the real storage engine, and then raise
        `Stopped` to simulate a crash. If `self.after` is set, commit the transaction before
        raising.
        """
        transact: Callable[..., Awaitable[Outcome]] = self._engine.transact
        if self.left == 0:
            if self.after:
                await transact(request_id, compares, operations)
            raise Stopped
        self.left -= 1
        return await transact(request_id, compares, operations)


async def trim_and_crash(lab: StoreFixture, directory: Path, step: int, *, after: bool) -> bool:
    """Trim the audit log, and simulate a crash just before its transaction number `step`, or just
    after it if `after` is set. Return True if it crashed, and False if the trim finished first.
    """
    engine = DyingEngine(lab.engine)
    store = await lab.open("m1", f"dying-{step}-{after}", engine=engine)  # type: ignore[arg-type]  # a port by delegation
    engine.left, engine.after = step, after
    work = asyncio.create_task(trim(lab, store, directory))
    end = asyncio.create_task(store.failure())
    await asyncio.wait((work, end), return_when=asyncio.FIRST_COMPLETED)
    died = not work.done() or work.exception() is not None
    for task in (work, end):
        task.cancel()
    await asyncio.gather(work, end, return_exceptions=True)
    await store.close()
    return died


@pytest.mark.parametrize("after", [False, True])
async def test_crash_during_trim_loses_no_record_and_next_trim_succeeds(
    lab: StoreFixture, store: SealedStore, tmp_path: Path, after: bool
) -> None:
    await create_nodes(store, *(f"n{number}" for number in range(30)))
    await remove(store, "n3")
    first = await read_audit(lab, store)
    await store.close()
    step = 0
    while await trim_and_crash(lab, tmp_path, step, after=after):
        step += 1
        survivor = await lab.open("m2", f"after-{step}")
        here, there = await read_audit(lab, survivor), read_all_exports(lab, tmp_path)
        assert first.items() <= (here | there).items()
        assert await find_faults(lab) == set()
        await survivor.close()
    assert step > 3
    last = await lab.open("m3", "last")
    await trim(lab, last, tmp_path)
    assert not first.keys() & (await read_audit(lab, last)).keys()
    assert not list((tmp_path / "audit").glob(f"*{PART}"))
    assert len(last.view.audit_summaries) == 1
    assert await find_faults(lab) == set()


def read_all_exports(lab: StoreFixture, directory: Path) -> dict[tuple[str, int], AuditRecord]:
    """Return the audit records of all export files under `directory`. This includes files that were
    fully written by a trim of the audit log that later crashed.
    """
    return {
        (f"audit/{link.manager_id}/{link.boot}/{link.lane}", link.sequence): link
        for path in (directory / "audit").glob("*.links")
        for link in ExportReader(path, lab.root_key).read_records()
    }


async def test_nothing_is_trimmed_if_export_cannot_be_written(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await create_nodes(store, "n1")
    before = await read_audit(lab, store)
    (tmp_path / "audit").write_text("in the way")
    with pytest.raises(Unavailable):
        await trim(lab, store, tmp_path)
    assert await read_audit(lab, store) == before
    assert checkpoint_of(store) is None


async def test_manager_that_lost_leadership_cannot_trim(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    await create_nodes(store, "n1")
    duty = await lab.engine.campaign("placement", "m1", 5.0)
    await duty.resign()
    before = await read_audit(lab, store)
    with pytest.raises(Conflict):
        await build_trimmer(lab, store, tmp_path).trim((duty.guard,), build_entry)
    assert (await read_audit(lab, store)).items() >= before.items()
    assert checkpoint_of(store) is None


# --- chains that ended, growth ---


async def list_boot_ids(store: SealedStore) -> set[str]:
    await store.barrier()
    return {stored.record.boot for stored in store.view.audit_streams.values()}


async def test_audit_trim_stops_tracking_a_manager_process_only_after_the_process_has_ended(
    lab: StoreFixture, tmp_path: Path
) -> None:
    idle = await lab.open("m2", "idle")
    await create_nodes(idle, "a")
    first = await lab.open("m1", "first")
    await create_nodes(first, "b")
    await trim(lab, first, tmp_path)
    await first.close()
    second = await lab.open("m1", "second")
    await create_nodes(second, "c")
    for _ in range(2):  # the first pass still exports the earlier trim's audit records
        await trim(lab, second, tmp_path)
    assert await list_boot_ids(second) == {"idle", "second"}
    await create_nodes(idle, "d")
    await trim(lab, second, tmp_path)
    assert await find_faults(lab) == set()
    assert {"idle", "second"} <= await list_boot_ids(second)


async def test_audit_trim_stops_tracking_a_removed_manager(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    removed = ManagerRecord(
        id="m2",
        name="second",
        state=ManagerState.REMOVED,
        api_address="127.0.0.1:1",
        join_address="127.0.0.1:2",
        joined_at=0.0,
    )
    other = await lab.open("m2", "other")
    await create_nodes(other, "a")
    await store.barrier()
    await trim(lab, store, tmp_path)
    await store.commit(Write((Create(removed),)))
    await trim(lab, store, tmp_path)
    assert await list_boot_ids(store) == {"b1"}
    assert await find_faults(lab) == set()


async def test_measured_audit_log_size_excludes_trimmed_records(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    trim_here = build_trimmer(lab, store, tmp_path)
    await create_nodes(store, *(f"n{number}" for number in range(12)))
    for _ in range(2):
        growth = await trim_here.measure()
        assert growth.audit_record_count == 12
        assert growth.epochs == {1}
    assert growth.size_bytes > 12 * 256
    await trim_here.trim((), build_entry)
    assert (await trim_here.measure()).audit_record_count == len(await read_audit(lab, store))


class InterruptedEngine:
    """Wraps a real storage engine, and runs a callback before it lists the next page of keys."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.before_page: Callable[[], Awaitable[object]] | None = None

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def list_page(self, prefix: bytes, **options: object) -> Page:
        """Return a page of keys from the real storage engine. If the test has set the callback
        `before_page`, first run and clear it.
        """
        if self.before_page is not None:
            before, self.before_page = self.before_page, None
            await before()
        list_page: Callable[..., Awaitable[Page]] = self._engine.list_page
        return await list_page(prefix, **options)


async def test_trimming_the_audit_log_during_an_integrity_check_causes_no_false_alarm(
    lab: StoreFixture, store: SealedStore, tmp_path: Path
) -> None:
    engine = InterruptedEngine(lab.engine)
    other = await lab.open("m2", "b2", engine=engine)  # type: ignore[arg-type]  # a port by delegation
    await create_nodes(store, *(f"n{number}" for number in range(20)))
    await other.barrier()
    engine.before_page = lambda: trim(lab, store, tmp_path)
    assert await check_against_chains(other) < 20
    assert checkpoint_of(store) is not None
    assert other.view.faults == ()


@pytest.fixture
async def etcd_lab(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with etcd_cluster(tmp_path) as (member,):
        lab = await initialise_store(member.engine, seed)
        yield lab
        await lab.close()


async def test_tampering_with_etcd_is_still_detected_after_the_audit_log_is_trimmed(
    etcd_lab: StoreFixture, tmp_path: Path
) -> None:
    store = await etcd_lab.open()
    duty = await etcd_lab.engine.campaign("placement", "m1", 10.0)
    await create_nodes(store, *(f"n{number}" for number in range(130)))
    await store.commit(Write((Create(NameRecord(id="node/a", owner="n1")),)))
    before = await read_audit(etcd_lab, store)
    await build_trimmer(etcd_lab, store, tmp_path).trim((duty.guard,), build_entry)
    assert read_exports(etcd_lab, tmp_path) == before
    assert not (await read_audit(etcd_lab, store)).keys() & before.keys()
    old = await etcd_lab.entry(etcd_lab.key(Kind.NODE, "n1"))
    await rename(store, "n1")
    assert await find_faults(etcd_lab) == set()
    await etcd_lab.put_raw(old.key, old.value)
    assert await find_faults(etcd_lab) == {Kind.NODE}
    await duty.resign()


async def test_trim_never_rescans_deleted_audit_records(
    lab: StoreFixture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The storage engine also scans deleted keys when it lists a range. A trim that started each
    listing at the first key would take quadratic time.
    """
    monkeypatch.setattr(audit_trim, "RECORDS_PER_DELETE", 2)
    engine = PassingEngine(lab.engine)
    store = await lab.open(engine=engine)
    await create_nodes(store, *(f"n{number}" for number in range(20)))
    await trim(lab, store, tmp_path)
    assert len(engine.deleted) == 20
    assert engine.passed == 0


class PassingEngine:
    """Wraps a real storage engine, and counts how many already deleted keys lie in the ranges that
    are listed. Scanning such keys is wasted work.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.deleted: list[bytes] = []
        self.passed = 0

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def transact(self, request_id, compares, operations) -> Outcome:
        """Record the keys that the transaction deletes, and run it."""
        self.deleted += [operation.key for operation in operations if isinstance(operation, Delete)]
        return await self._engine.transact(request_id, compares, operations)

    async def list_page(self, prefix: bytes, *, after: bytes | None = None, **options) -> Page:
        """Return a page of keys from the real storage engine, and add the number of already deleted
        keys in the requested range to `self.passed`.
        """
        self.passed += sum(key.startswith(prefix) and key > (after or b"") for key in self.deleted)
        return await self._engine.list_page(prefix, after=after, **options)
