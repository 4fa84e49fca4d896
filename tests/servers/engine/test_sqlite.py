"""Runs the shared storage engine tests on SQLite, and tests the handling of its database file."""

import asyncio
import contextlib
import resource
import signal
import sqlite3
import stat
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import (
    REQUEST_TTL_S,
    Absent,
    Cancelled,
    Committed,
    CompareFailed,
    OutcomeUnknown,
    Put,
)
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.engine.sqlite_file import PAGE_BYTES, RETAINED_REVISIONS, tombstone_of
from strongroom.cluster.protocol.errors import Compacted, IntegrityError, StorageFull, Unavailable
from tests.harness.fakes.clock import ManualClock
from tests.servers.engine.conformance import (
    SMALL_QUOTA_BYTES,
    EngineConformance,
    commit,
    generate_request_id,
    read_batches,
    read_existing,
)

WRITER = """
import asyncio, sys
from pathlib import Path
from strongroom.cluster.engine.interface import Put
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.host.system import Clock

async def main():
    engine = await SqliteEngine.open(Path(sys.argv[1]), Clock())
    for number in range(100_000):
        await engine.transact(number.to_bytes(16, "big"), [], [Put(b"%08d" % number, b"v" * 900)])
        print(number, flush=True)

asyncio.run(main())
"""


@contextlib.asynccontextmanager
async def open_engine(
    path: Path, clock: ManualClock, quota_bytes: int = 1 << 30
) -> AsyncIterator[SqliteEngine]:
    """Yield an open SQLite engine, and close it afterwards."""
    engine = await SqliteEngine.open(path, clock, quota_bytes=quota_bytes)
    try:
        yield engine
    finally:
        await engine.close()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "store.db"


@pytest.fixture
async def engine(path: Path, clock: ManualClock) -> AsyncIterator[SqliteEngine]:
    async with open_engine(path, clock) as engine:
        yield engine


@pytest.fixture
async def small_engine(path: Path, clock: ManualClock) -> AsyncIterator[SqliteEngine]:
    async with open_engine(path, clock, SMALL_QUOTA_BYTES) as engine:
        yield engine


class TestSqliteConformance(EngineConformance):
    """Runs the conformance suite against SQLite."""


async def test_reopened_store_keeps_values_revisions_and_request_ids(
    path: Path, clock: ManualClock
) -> None:
    once = generate_request_id()
    async with open_engine(path, clock) as engine:
        first = await engine.transact(once, [Absent(b"k")], [Put(b"k", b"v")])
    async with open_engine(path, clock) as engine:
        assert await engine.transact(once, [Absent(b"k")], [Put(b"k", b"v")]) == first
        assert isinstance(first, Committed)
        assert (await read_existing(engine, b"k")).mod_revision == first.revision
        assert (await commit(engine, Put(b"k", b"w"))).revision > first.revision


async def test_store_cannot_be_opened_twice(engine: SqliteEngine, path: Path) -> None:
    with pytest.raises(Unavailable, match="another process has the store open"):
        await SqliteEngine.open(path, ManualClock())
    await commit(engine, Put(b"k", b"v"))


async def test_cancelled_opening_leaves_the_store_unlocked(path: Path, clock: ManualClock) -> None:
    opening = asyncio.create_task(SqliteEngine.open(path, clock))
    await asyncio.sleep(0)
    opening.cancel()
    with pytest.raises(asyncio.CancelledError):
        await opening
    async with open_engine(path, clock) as engine:
        await commit(engine, Put(b"k", b"v"))


async def test_files_are_readable_by_their_owner_only(engine: SqliteEngine, path: Path) -> None:
    await commit(engine, Put(b"k", b"v"))
    modes = [stat.S_IMODE(file.stat().st_mode) for file in sorted(path.parent.glob("store*"))]
    assert modes == [0o600] * 4  # the store, its lock, its log and the log's index


def _overwrite(path: Path, at: int) -> None:
    content = bytearray(path.read_bytes())
    content[at : at + 64] = b"\xa5" * 64
    path.write_bytes(content)


@pytest.mark.parametrize(
    "damage",
    [
        lambda path: path.write_bytes(b"not a database, " * 512),
        lambda path: _overwrite(path, 0),
        lambda path: _overwrite(path, PAGE_BYTES),
        lambda path: path.write_bytes(path.read_bytes()[: 2 * PAGE_BYTES]),
    ],
    ids=["another file", "header", "first table", "cut off"],
)
async def test_a_damaged_store_is_reported_as_damaged(
    path: Path, clock: ManualClock, damage: Callable[[Path], None]
) -> None:
    async with open_engine(path, clock) as engine:
        await commit(engine, Put(b"k", b"v"))
    assert tombstone_of(path) is None
    damage(path)
    with pytest.raises(IntegrityError, match=r"audit\.md#integrity"):
        await SqliteEngine.open(path, clock)


async def test_checking_whether_a_corrupt_store_was_migrated_to_etcd_raises_an_integrity_error(
    path: Path,
):
    """A tombstone record says that a SQLite store was migrated to etcd. A manager looks for it
    before opening the store, so this read is the first to meet a damaged file.
    """
    path.write_bytes(b"not a database, " * 512)
    with pytest.raises(IntegrityError, match=r"audit\.md#integrity"):
        tombstone_of(path)


async def test_store_is_writable_again_after_another_program_unlocks_it(
    engine: SqliteEngine, path: Path, clock: ManualClock
) -> None:
    """A backup script or a `sqlite3` session can lock the database for longer than the manager
    waits. Writes fail during that time, but must work again afterwards without a restart.
    """
    duty = await engine.campaign("placement", "m1", 10)
    engine._file._writer.execute("PRAGMA busy_timeout = 50")
    refused = generate_request_id()
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(Unavailable, match="another program has locked the store"):
            await engine.transact(refused, [], [Put(b"k", b"v")])
        with pytest.raises(Unavailable, match="another program has locked the store"):
            await engine.cancel(refused)
        with pytest.raises(Unavailable, match="another program has locked the store"):
            await engine.recover_space()
        resigning = asyncio.ensure_future(duty.resign())
        await asyncio.sleep(0.2)
        other.execute("ROLLBACK")
    await resigning
    assert await engine.holders() == {}
    assert isinstance(await engine.transact(refused, [], [Put(b"k", b"v")]), Committed)


async def test_store_with_an_unsupported_format_version_is_refused(path: Path, clock: ManualClock):
    async with open_engine(path, clock):
        pass
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE state SET format = 2")
    with pytest.raises(IntegrityError, match="format 2"):
        await SqliteEngine.open(path, clock)


async def test_reopening_the_store_releases_all_leader_election_locks(
    path: Path, clock: ManualClock
):
    async with open_engine(path, clock) as engine:
        held = await engine.campaign("placement", "m1", 10)
        waiting = asyncio.ensure_future(held.lost())
    await waiting
    async with open_engine(path, clock) as engine:
        assert await engine.holders() == {}
        again = await engine.campaign("placement", "m1", 10)
        late = await engine.transact(generate_request_id(), [held.guard], [Put(b"k", b"late")])
        assert isinstance(late, CompareFailed)
        await commit(engine, Put(b"k", b"mine"), compares=[again.guard])


async def test_request_ids_expire_after_their_ttl(path: Path, clock: ManualClock) -> None:
    old = generate_request_id()
    async with open_engine(path, clock) as engine:
        done = await engine.transact(old, [], [Put(b"k", b"1")])
        clock.advance(REQUEST_TTL_S)
        await commit(engine, Put(b"other", b""))
        assert await engine.cancel(old) == done
        clock.advance(1)
        await commit(engine, Put(b"other", b""))
        assert await engine.cancel(old) == Cancelled()


async def test_request_ids_do_not_expire_when_store_is_reopened(
    path: Path, clock: ManualClock
) -> None:
    old = generate_request_id()
    async with open_engine(path, clock) as engine:
        done = await engine.transact(old, [], [Put(b"k", b"1")])
    async with open_engine(path, ManualClock()) as engine:
        await commit(engine, Put(b"other", b""))
        assert await engine.cancel(old) == done


async def test_revision_history_is_compacted_automatically(engine: SqliteEngine) -> None:
    first = await commit(engine, Put(b"k", b"first"))
    for _ in range(2 * RETAINED_REVISIONS):
        await commit(engine, Put(b"k", b"v"))
    with pytest.raises(Compacted):
        await read_batches(engine.watch(b"k", first.revision), 1)


async def test_closed_engine_fails_reads_and_watches(path: Path, clock: ManualClock) -> None:
    async with open_engine(path, clock) as engine:
        watching = asyncio.ensure_future(read_batches(engine.watch(b"k", 1), 1))
        await asyncio.sleep(0.01)
    with pytest.raises(Unavailable):
        await watching
    with pytest.raises(Unavailable):
        await engine.read(b"k")


async def test_write_that_commits_after_its_caller_was_cancelled_still_notifies_watchers(
    engine: SqliteEngine, path: Path
):
    start = await engine.barrier()
    watching = asyncio.ensure_future(read_batches(engine.watch(b"k", start + 1), 1))
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as blocker:
        blocker.execute("BEGIN IMMEDIATE")
        sending = asyncio.ensure_future(
            engine.transact(generate_request_id(), [], [Put(b"k", b"v")])
        )
        await asyncio.sleep(0.2)  # the writing thread waits for the blocker now
        sending.cancel()
        await asyncio.wait([sending])
        blocker.execute("ROLLBACK")
    async with asyncio.timeout(20):  # below the time after which a watch looks by itself
        assert (await watching)[0].changes[0].entry.value == b"v"


async def test_writes_are_refused_after_a_disk_error_until_the_store_is_reopened(
    path: Path, clock: ManualClock
) -> None:
    async with open_engine(path, clock) as engine:
        kept = await commit(engine, Put(b"k", b"kept"))
        lost = generate_request_id()
        usual = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (path.stat().st_size, usual[1]))
        try:
            outcome = await engine.transact(lost, [], [Put(b"k", bytes(900_000))])
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, usual)
        assert isinstance(outcome, OutcomeUnknown)
        assert isinstance(await engine.transact(lost, [], [Put(b"k", b"")]), OutcomeUnknown)
        assert isinstance(await engine.cancel(lost), OutcomeUnknown)
        with pytest.raises(Unavailable):
            await engine.compact(kept.revision)
        assert (await read_existing(engine, b"k")).value == b"kept"
    async with open_engine(path, clock) as engine:
        assert await engine.cancel(lost) == Cancelled()
        assert (await commit(engine, Put(b"k", b"new"))).revision > kept.revision


@pytest.mark.needs_root
async def test_a_full_disk_refuses_writes_and_keeps_what_was_acknowledged(
    tmp_path: Path, clock: ManualClock
) -> None:
    with mount_small_disk(tmp_path / "disk") as disk:
        path = disk / "store.db"
        async with open_engine(path, clock) as engine:
            acknowledged = await _fill_disk(engine)
            assert (await read_existing(engine, b"%08d" % acknowledged)).value == b"v" * 9_000
        async with open_engine(path, clock) as engine:
            for number in range(acknowledged + 1):
                assert (await read_existing(engine, b"%08d" % number)).value == b"v" * 9_000


@pytest.mark.needs_root
async def test_opening_on_full_disk_raises_storage_full(tmp_path, clock):
    with mount_small_disk(tmp_path / "disk") as disk:
        async with open_engine(disk / "store.db", clock):
            pass
        with contextlib.suppress(OSError):
            (disk / "other").write_bytes(bytes(3_000_000))
        with pytest.raises(StorageFull):
            async with open_engine(disk / "store.db", clock):
                pass
        (disk / "other").unlink()
        async with open_engine(disk / "store.db", clock) as engine:
            assert await engine.holders() == {}


@pytest.mark.needs_root
async def test_leader_election_works_again_once_a_full_disk_has_free_space(
    tmp_path: Path, clock: ManualClock
) -> None:
    with mount_small_disk(tmp_path / "disk") as disk:
        async with open_engine(disk / "store.db", clock) as engine:
            first = await engine.campaign("duty", "m1", 5.0)
            with contextlib.suppress(OSError):
                (disk / "other").write_bytes(bytes(3_000_000))
            with contextlib.suppress(StorageFull):
                await first.resign()
            assert await engine.holders() == {"duty": "m1"}, "its record could not be deleted"
            with pytest.raises(StorageFull):
                await asyncio.wait_for(engine.campaign("duty", "m1", 5.0), 10)
            (disk / "other").unlink()
            assert (await engine.campaign("duty", "m1", 5.0)).guard != first.guard


@contextlib.contextmanager
def mount_small_disk(directory: Path) -> Iterator[Path]:
    """Mount a 2 MB tmpfs at `directory` during the block, to simulate a small disk."""
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", str(directory)], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", str(directory)], check=True)


async def _fill_disk(engine: SqliteEngine) -> int:
    """Write numbered keys until the disk is full; return the number of the last key written."""
    for number in range(10_000):
        try:
            await commit(engine, Put(b"%08d" % number, b"v" * 9_000))
        except StorageFull:
            return number - 1
    pytest.fail("the disk never filled")


@pytest.mark.parametrize("after", [1, 40, 160])
async def test_acknowledged_writes_survive_killing_the_writing_process(
    path: Path, clock: ManualClock, after: int
):
    writer = subprocess.Popen(  # noqa: ASYNC220  # read line by line until the kill
        [sys.executable, "-c", WRITER, str(path)], stdout=subprocess.PIPE, text=True
    )
    assert writer.stdout is not None
    for line in writer.stdout:
        if int(line) >= after:
            break
    writer.send_signal(signal.SIGKILL)
    rest = writer.stdout.read().split("\n")
    writer.stdout.close()
    writer.wait()
    acknowledged = max([after, *(int(line) for line in rest[:-1] if line)])
    async with open_engine(path, clock) as engine:
        for number in range(acknowledged + 1):
            assert (await read_existing(engine, b"%08d" % number)).value == b"v" * 900
        again = await engine.transact(bytes(16), [Absent(b"00000000")], [Put(b"x", b"")])
        assert isinstance(again, Committed)
        assert await engine.read(b"x") is None
