"""The embedded storage engine for a single manager, which keeps the store in one SQLite file.

This module runs the blocking methods of `SqliteFile` in threads. One thread does all writes, so
writes need no lock. A second thread does all reads. The module also implements watches, and the
elections for duties.

Nothing is replicated, so a write is committed as soon as it is on disk. Source: ADR 0002.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from sqlite3 import sqlite_version
from typing import Self

import structlog

from strongroom.cluster.engine import interface
from strongroom.cluster.engine.sqlite_file import BUSY, PAGE_BYTES, Broken, Busy, SqliteFile
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import InvalidRequest, StorageFull, Unavailable

log = structlog.get_logger()


QUOTA_BYTES = 1 << 30
RECHECK_S = 30.0
"""How often a waiting watch or campaign checks the database if no write wakes it sooner."""


class SqliteEngine:
    """A storage `Engine` backed by one SQLite file. Create it with `open`."""

    def __init__(self, file: SqliteFile, clock: Clock) -> None:
        self._file = file
        self._clock = clock
        self._write_thread = ThreadPoolExecutor(1, "store-write")
        self._read_thread = ThreadPoolExecutor(1, "store-read")
        self._changed = asyncio.Event()
        self._closed = False
        self._duties: set[_Duty] = set()
        self._resigned: dict[bytes, int] = {}
        """The duties that this process gave up, but could not delete because the disk was full.

        Maps each duty's name to the revision at which it was won. The next campaign for the duty
        deletes the old row first.
        """

    @classmethod
    async def open(
        cls, path: Path, clock: Clock, *, quota_bytes: int = QUOTA_BYTES, syncs: bool = True
    ) -> Self:
        """Open or create the SQLite store at `path`. The directory must exist.

        With `syncs=False`, commits are not flushed to disk, so a power cut can destroy the store.

        Raises Unavailable if another process has the file open or locked. Raises IntegrityError if
        the file is damaged or has an unknown format.
        """
        opened_s = clock.boottime_s()
        opening = asyncio.get_running_loop().run_in_executor(
            None, lambda: SqliteFile(path, quota_bytes=quota_bytes, opened_s=opened_s, syncs=syncs)
        )
        try:
            file = await asyncio.shield(opening)
        except asyncio.CancelledError:
            # The thread cannot be cancelled: the store it opens would stay locked.
            await asyncio.wait([opening])
            if opening.exception() is None:
                opening.result().close()
            raise
        return cls(file, clock)

    async def _write[Result](self, work: Callable[[], Result]) -> Result:
        """Call the function `work` in the writer thread, and return its result.

        If `work` changes the store, waiting watches and campaigns are woken. That happens even if
        the calling task is cancelled meanwhile.
        """
        self._check_open()
        loop = asyncio.get_running_loop()

        def work_and_wake() -> Result:
            before = self._file.revision
            try:
                return work()
            finally:
                if self._file.revision != before:
                    with contextlib.suppress(RuntimeError):  # the loop is closed
                        loop.call_soon_threadsafe(self._wake)

        return await loop.run_in_executor(self._write_thread, work_and_wake)

    async def _read[Result](self, work: Callable[[], Result]) -> Result:
        self._check_open()
        return await asyncio.get_running_loop().run_in_executor(self._read_thread, work)

    async def _change[Result](self, work: Callable[[], Result]) -> Result:
        """Call the function `work` in the writer thread, and return its result.

        Raises Unavailable if the disk fails or another program has locked the database. `work` must
        be safe to repeat, because that error invites a retry.
        """
        try:
            return await self._write(work)
        except Busy:
            raise Unavailable(BUSY) from None
        except Broken as broken:
            raise Unavailable(self._report_disk_failure(broken).reason) from None

    def _check_open(self) -> None:
        if self._closed:
            raise Unavailable("the storage engine is closed; restart the manager")

    def _wake(self) -> None:
        """Wake all watches and campaigns that are waiting for a change in the store."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def _wait(self, changed: asyncio.Event) -> None:
        try:
            async with asyncio.timeout(RECHECK_S):
                await changed.wait()
        except TimeoutError:
            return

    async def transact(
        self,
        request_id: bytes,
        compares: Sequence[interface.Compare],
        operations: Sequence[interface.Operation],
    ) -> interface.Outcome:
        """Apply all `operations` atomically if all `compares` are true. See `Engine.transact`."""
        interface.check_transaction(request_id, compares, operations)
        now_s = self._clock.boottime_s()
        try:
            return await self._write(
                lambda: self._file.transact(request_id, compares, operations, now_s)
            )
        except Busy:
            raise Unavailable(BUSY) from None
        except Broken as broken:
            return self._report_disk_failure(broken)

    @staticmethod
    def _report_disk_failure(broken: Broken) -> interface.OutcomeUnknown:
        log.error("engine.disk_failed", reason=str(broken))
        return interface.OutcomeUnknown("the disk failed; check it and restart the manager")

    async def cancel(
        self, request_id: bytes
    ) -> interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        """Prevent a transaction from committing, unless it already has. See `Engine.cancel`."""
        interface.check_request_id(request_id)
        now_s = self._clock.boottime_s()
        try:
            return await self._write(lambda: self._file.cancel(request_id, now_s))
        except Busy:
            raise Unavailable(BUSY) from None
        except Broken as broken:
            return self._report_disk_failure(broken)

    async def read(self, key: bytes, *, linearizable: bool = True) -> interface.Entry | None:
        """Return the entry stored under `key`, or None.

        `linearizable` is ignored: with a single process, every read is up to date.
        """
        del linearizable
        interface.check_key(key)
        return await self._read(lambda: self._file.read(key))

    async def list_page(
        self,
        prefix: bytes,
        *,
        after: bytes | None = None,
        at_revision: int | None = None,
        limit: int = interface.PAGE_SIZE,
        linearizable: bool = True,
    ) -> interface.Page:
        """Return one page of the entries under `prefix`. See `Engine.list_page`."""
        del linearizable
        return await self._read(lambda: self._file.list_page(prefix, after, at_revision, limit))

    def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[interface.WatchBatch]:
        """Yield the changes to keys that start with `prefix`. See `Engine.watch`."""
        if from_revision < 1:
            raise InvalidRequest("a watch starts at revision 1 or later")
        return self._watch(prefix, from_revision)

    async def _watch(
        self, prefix: bytes, from_revision: int
    ) -> AsyncIterator[interface.WatchBatch]:
        following = from_revision
        while True:
            changed = self._changed  # read before the query, so that no commit is missed
            query = partial(self._file.changes, prefix, following)
            batches, following = await self._read(query)
            for batch in batches:
                yield batch
            if not batches:
                await self._wait(changed)

    async def barrier(self) -> int:
        """Wait for all queued writes, and return the current revision. See `Engine.barrier`."""
        return await self._write(lambda: self._file.revision)

    async def campaign(
        self, name: str, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> interface.Leadership:
        """Wait until this process wins the duty `name`. See `Engine.campaign`.

        `ttl_s` is ignored, because all duties end when this process ends.
        """
        del ttl_s
        key = name.encode()
        interface.check_key(key)
        while True:
            changed = self._changed
            if key in self._resigned:
                await self._change(partial(self._file.drop_duty, key, self._resigned[key]))
                self._resigned.pop(key, None)
            take = partial(self._file.take_duty, key, holder, take_over=take_over)
            taking = asyncio.ensure_future(self._change(take))
            try:
                revision = await asyncio.shield(taking)
            except asyncio.CancelledError:
                if (revision := await taking) is not None:
                    await self.give_up(_Duty(self, interface.StillElected(key, revision)))
                raise
            if revision is not None:
                duty = _Duty(self, interface.StillElected(key, revision))
                self._duties.add(duty)
                return duty
            await self._wait(changed)

    async def give_up(self, duty: _Duty) -> None:
        """Release `duty`: delete its row, and wake the campaigns that wait for the duty.

        A row that stayed behind would block the duty until the manager restarts. So if another
        program has locked the database, the deletion is retried until it succeeds. If the disk is
        full, the next campaign deletes the row.
        """
        self._duties.discard(duty)
        drop = partial(self._file.drop_duty, duty.guard.key, duty.guard.mod_revision)
        dropped = False
        while not dropped:
            with contextlib.suppress(Busy):
                try:
                    await self._write(drop)
                except StorageFull:
                    self._resigned[duty.guard.key] = duty.guard.mod_revision
                dropped = True
        self._wake()

    async def holders(self) -> dict[str, str]:
        """Return the current holder of each duty, by duty name. See `Engine.holders`."""
        return await self._read(self._file.holders)

    async def compact(self, revision: int) -> None:
        """Discard the history before `revision`. See `Engine.compact`."""
        await self._change(lambda: self._file.compact(revision))
        await self._write(self._file.empty_log)
        self._wake()

    async def recover_space(self) -> None:
        """Discard all history, and shrink the database file. See `Engine.recover_space`."""
        await self._change(lambda: self._file.compact(self._file.revision))
        await self._change(self._file.shrink)
        self._wake()

    async def retire(self, text: str) -> None:
        """Permanently mark this store as migrated to another engine.

        `text` describes the new location, and can be read back with `tombstone_of`.
        """
        await self._change(lambda: self._file.retire(text))

    async def status(self) -> interface.EngineStatus:
        """Return SQLite's version and the store's revision and size. See `Engine.status`."""
        size = await self._read(self._file.size_bytes)
        quota = self._file.quota_pages * PAGE_BYTES
        return interface.EngineStatus(
            kind="sqlite",
            version=sqlite_version,
            members=(interface.EngineMember(1, "local", "", is_learner=False),),
            leader="local",
            revision=self._file.revision,
            size_bytes=size,
            quota_bytes=quota,
            alarms=("no space",) if size >= quota else (),
        )

    async def close(self) -> None:
        """Finish the queued work, and close the database. See `Engine.close`."""
        if self._closed:
            return
        self._closed = True
        for duty in self._duties:
            duty.end()
        self._wake()
        await asyncio.to_thread(self._shut_down)

    def _shut_down(self) -> None:
        """Stop the threads and close the file, in one call that cancellation cannot interrupt."""
        self._write_thread.shutdown()
        self._read_thread.shutdown()
        self._file.close()


class _Duty:
    """A duty that was won in this process."""

    def __init__(self, engine: SqliteEngine, guard: interface.StillElected) -> None:
        self._engine = engine
        self.guard = guard
        self._ended = asyncio.Event()

    def end(self) -> None:
        """Mark the duty as ended, which wakes the tasks that wait in `lost`."""
        self._ended.set()

    async def lost(self) -> None:
        """Wait until the duty is given up or the engine closes."""
        await self._ended.wait()

    async def resign(self) -> None:
        """Give up the duty at once."""
        self.end()
        await self._engine.give_up(self)
