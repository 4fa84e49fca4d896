"""The SQLite file behind `SqliteEngine`: opening, transactions and reads, all synchronous.

Only one process may open the file at a time. The file has mode 0600, and every commit is flushed to
disk. There is one connection for writes and one for reads, and each is used by one thread at a
time. Source: sqlite.org/wal.html, sqlite.org/pragma.html, sqlite.org/howtocorrupt.html.

After an I/O error, all further writes raise `Broken`, because a failed fsync may leave data in the
write-ahead log that SQLite replays at the next start.

Request ids recorded by an earlier process are retained for a full `REQUEST_TTL_S` after the file is
opened. Their real age is unknown, because the two processes' clocks cannot be compared.
"""

import contextlib
import os
import sqlite3
from collections.abc import Iterator, Sequence
from pathlib import Path

from strongroom.cluster.engine import interface
from strongroom.cluster.host import durable
from strongroom.cluster.host.durable import flush_directory
from strongroom.cluster.protocol import errors

PAGE_BYTES = 4096
BUSY_S = 10
BUSY = "another program has locked the store; end it (a backup or `sqlite3`), then try again"
AFTER_ALL_KEYS = b"\xff" * (interface.MAX_KEY_BYTES + 1)

# Each state of a key is a row, valid for the revisions [revision, superseded). Compaction removes
# the rows that end at or before the compacted revision.
SCHEMA = """
CREATE TABLE state (one INTEGER PRIMARY KEY CHECK (one = 1), format INTEGER NOT NULL,
                    revision INTEGER NOT NULL, compacted INTEGER NOT NULL,
                    opening INTEGER NOT NULL);
INSERT INTO state VALUES (1, 1, 1, 1, 0);
CREATE TABLE record (revision INTEGER NOT NULL, superseded INTEGER, created INTEGER NOT NULL,
                     deleted INTEGER NOT NULL, key BLOB NOT NULL, value BLOB NOT NULL);
CREATE UNIQUE INDEX record_now ON record (key) WHERE superseded IS NULL;
CREATE UNIQUE INDEX record_then ON record (key, revision);
CREATE INDEX record_order ON record (revision);
CREATE INDEX record_old ON record (superseded) WHERE superseded IS NOT NULL;
CREATE TABLE request (id BLOB PRIMARY KEY, revision INTEGER, opening INTEGER NOT NULL,
                      noted_s REAL NOT NULL) WITHOUT ROWID;
CREATE INDEX request_age ON request (opening, noted_s);
CREATE TABLE tombstone (one INTEGER PRIMARY KEY CHECK (one = 1), text TEXT NOT NULL);
CREATE TABLE duty (name BLOB PRIMARY KEY, holder TEXT NOT NULL,
                   revision INTEGER NOT NULL) WITHOUT ROWID;
"""


def is_busy(error: sqlite3.Error) -> bool:
    """Return whether `error` means that another connection has locked the database.

    In that case, the failed statement changed nothing.
    """
    return error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY


def unreadable(error: sqlite3.Error) -> errors.ClusterError:
    """Convert an SQLite error from opening or reading the store into a `ClusterError`.

    A locked database gives Unavailable, a full disk StorageFull, and anything else IntegrityError.
    """
    if is_busy(error):
        return errors.Unavailable(BUSY)
    if error.sqlite_errorcode == sqlite3.SQLITE_IOERR_SHMSIZE:  # no room for the log's index
        return errors.StorageFull("this manager's disk is full; free space on it, and try again")
    primary_code = error.sqlite_errorcode & 0xFF  # an extended code adds higher bits
    is_corrupt = primary_code in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
    return errors.IntegrityError(
        f"the store cannot be read ({error.sqlite_errorname}); see docs/how-to/audit.md#integrity",
        reason=errors.Reason.CORRUPT_FILE if is_corrupt else None,
    )


def lock(path: Path) -> int:
    """Lock the store at `path` against other managers, and return the lock's file descriptor.

    The lock is on a separate file, because closing any descriptor of the database file would
    release SQLite's own locks.
    """
    try:
        return durable.lock(Path(f"{path}.lock"))
    except BlockingIOError:
        raise errors.Unavailable(
            "another process has the store open; stop that manager first"
        ) from None


def create(path: Path) -> None:
    """Create the database file with mode 0600, before SQLite opens it.

    SQLite then gives its write-ahead log the same mode.
    """
    os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    path.chmod(0o600)


def connect(path: Path) -> sqlite3.Connection:
    """Open an SQLite connection that flushes each commit to disk."""
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=BUSY_S)
    try:
        db.execute(f"PRAGMA page_size = {PAGE_BYTES:d}")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
        db.execute("PRAGMA temp_store = MEMORY")
        db.execute("PRAGMA cell_size_check = ON")
    except BaseException:
        db.close()
        raise
    return db


def roll_back(db: sqlite3.Connection) -> None:
    """Roll back an open transaction."""
    with contextlib.suppress(sqlite3.Error):
        if db.in_transaction:
            db.execute("ROLLBACK")


def bounds(prefix: bytes) -> tuple[bytes, bytes]:
    """Return (inclusive lower bound, exclusive upper bound) of the keys under `prefix`."""
    return prefix, interface.prefix_end(prefix) or AFTER_ALL_KEYS


def current_entry(db: sqlite3.Connection, key: bytes) -> interface.Entry | None:
    """Return the entry currently stored under `key`, or None."""
    row = db.execute(
        "SELECT key, value, created, revision FROM record WHERE key = ? AND superseded IS NULL",
        (key,),
    ).fetchone()
    return None if row is None else interface.Entry(*row)


def compared_entry(db: sqlite3.Connection, compare: interface.Compare) -> interface.Entry | None:
    """Return the current entry that the transaction condition `compare` tests, or None."""
    if not isinstance(compare, interface.StillElected):
        return current_entry(db, compare.key)
    row = db.execute("SELECT holder, revision FROM duty WHERE name = ?", (compare.key,)).fetchone()
    return None if row is None else interface.Entry(compare.key, row[0].encode(), row[1], row[1])


def apply(db: sqlite3.Connection, operation: interface.Operation, revision: int) -> None:
    """Apply a Put or Delete to the database at `revision`. Deleting an absent key does nothing."""
    before = current_entry(db, operation.key)
    if before is not None:
        db.execute(
            "UPDATE record SET superseded = ? WHERE key = ? AND superseded IS NULL",
            (revision, operation.key),
        )
    insert = "INSERT INTO record VALUES (?, ?, ?, ?, ?, ?)"
    if isinstance(operation, interface.Put):
        created = revision if before is None else before.create_revision
        row = (revision, None, created, 0, operation.key, operation.value)
        db.execute(insert, row)
    elif before is not None:
        # an empty range of revisions: only watches see a removal
        db.execute(insert, (revision, revision, 0, 1, operation.key, b""))


SPARE_PAGES = 256
"""The number of database pages that are available beyond the size quota.

They let a full store still make essential writes, such as those that free space.
"""
RETAINED_REVISIONS = 1_000
WATCH_ROWS = 256
FORMAT = 1


class Broken(Exception):  # noqa: N818  # the engine turns it into an unknown outcome
    """Raised after a write failed. Whether it committed is unknown until the file is reopened."""


class Busy(Exception):  # noqa: N818  # the engine turns it into Unavailable
    """Another program has locked the store: nothing was written."""


class SqliteFile:
    """An open SQLite database that contains a store.

    The constructor raises Unavailable if another process has the file open or locked, and
    IntegrityError if the file is damaged.
    """

    def __init__(
        self, path: Path, *, quota_bytes: int, opened_s: float, syncs: bool = True
    ) -> None:
        self.quota_pages = quota_bytes // PAGE_BYTES
        self._opened_s = opened_s
        self._broken = False
        with contextlib.ExitStack() as resources:
            resources.callback(os.close, lock(path))
            try:
                create(path)
                self._writer = resources.enter_context(contextlib.closing(connect(path)))
                self._reader = resources.enter_context(contextlib.closing(connect(path)))
                if not syncs:
                    self._writer.execute("PRAGMA synchronous = OFF")
                if not self._writer.execute("SELECT 1 FROM sqlite_schema").fetchone():
                    self._writer.executescript(f"BEGIN; {SCHEMA} COMMIT;")
                self._begin_opening()
                flush_directory(path.parent)
            except sqlite3.Error as error:
                raise unreadable(error) from None
            except Busy:
                raise errors.Unavailable(BUSY) from None
            except Broken as broken:
                raise errors.IntegrityError(
                    f"the store cannot be opened ({broken}); see docs/how-to/audit.md#integrity"
                ) from None
            self._resources = resources.pop_all()

    def _begin_opening(self) -> None:
        """Check a newly opened database, and record that it was opened once more.

        Also releases all duties, because the processes that held them are gone.
        """
        with self._writing(spare=True) as db:
            found = db.execute("SELECT format, revision, compacted, opening FROM state").fetchone()
            if found is None:
                raise errors.IntegrityError
            if found[0] != FORMAT:
                raise errors.IntegrityError(
                    f"the store has format {found[0]}; this version reads {FORMAT}"
                )
            if db.execute("SELECT 1 FROM tombstone").fetchone():
                raise errors.Conflict(
                    "this store was moved to another engine; nothing is served from it"
                )
            self.revision, self.compacted = int(found[1]), int(found[2])
            self._opening = int(found[3]) + 1
            db.execute("UPDATE state SET opening = ?", (self._opening,))
            db.execute("DELETE FROM duty")

    @contextlib.contextmanager
    def _writing(self, *, spare: bool = False) -> Iterator[sqlite3.Connection]:
        """Run the `with` block in a write transaction, and commit it to disk.

        If `spare` is true, the transaction may exceed the size quota, for example in order to free
        space.
        """
        if self._broken:
            raise Broken("an earlier write failed")
        db = self._writer
        limit = self.quota_pages + (SPARE_PAGES if spare else 0)
        try:
            db.execute(f"PRAGMA max_page_count = {limit:d}")
            db.execute("BEGIN IMMEDIATE")
            yield db
            db.execute("COMMIT")
        except sqlite3.Error as error:
            roll_back(db)
            if error.sqlite_errorcode == sqlite3.SQLITE_FULL:
                raise errors.StorageFull from None
            if is_busy(error):
                raise Busy from None
            self._broken = True
            raise Broken(error.sqlite_errorname) from None
        except BaseException:
            roll_back(db)
            raise

    def transact(
        self,
        request_id: bytes,
        compares: Sequence[interface.Compare],
        operations: Sequence[interface.Operation],
        now_s: float,
    ) -> interface.Committed | interface.CompareFailed:
        """Apply `operations` if all `compares` are true, at most once for each `request_id`.

        Raises StorageFull, Busy or Broken.
        """
        spare = not any(isinstance(operation, interface.Put) for operation in operations)
        with self._writing(spare=spare) as db:
            self._forget_requests(db, now_s)
            match self._outcome_of(db, request_id):
                case interface.Committed() as before:
                    return before
                case interface.Cancelled():
                    return interface.CompareFailed(())
                case None:
                    pass
            current = tuple(compared_entry(db, compare) for compare in compares)
            if not all(
                interface.holds(c, entry) for c, entry in zip(compares, current, strict=True)
            ):
                return interface.CompareFailed(current)
            revision = self.revision + 1
            for operation in operations:
                apply(db, operation, revision)
            self._record_request(db, request_id, revision, now_s)
            self._store_revision(db, revision)
        self.revision = revision
        self._compact_old()
        return interface.Committed(revision)

    def cancel(self, request_id: bytes, now_s: float) -> interface.Committed | interface.Cancelled:
        """Prevent the transaction with `request_id` from committing, unless it already has.

        Raises StorageFull, Busy or Broken.
        """
        with self._writing(spare=True) as db:
            known = self._outcome_of(db, request_id)
            if known is None:
                self._record_request(db, request_id, None, now_s)
        return known or interface.Cancelled()

    def _outcome_of(
        self, db: sqlite3.Connection, request_id: bytes
    ) -> interface.Committed | interface.Cancelled | None:
        found = db.execute("SELECT revision FROM request WHERE id = ?", (request_id,)).fetchone()
        if found is None:
            return None
        return interface.Cancelled() if found[0] is None else interface.Committed(int(found[0]))

    def _record_request(
        self, db: sqlite3.Connection, request_id: bytes, revision: int | None, now_s: float
    ) -> None:
        row = (request_id, revision, self._opening, now_s)
        db.execute("INSERT INTO request VALUES (?, ?, ?, ?)", row)

    def _forget_requests(self, db: sqlite3.Connection, now_s: float) -> None:
        """Delete some request ids that are older than `REQUEST_TTL_S`."""
        oldest = now_s - interface.REQUEST_TTL_S
        past = self._opening if self._opened_s < oldest else 0
        db.execute(
            "DELETE FROM request WHERE id IN (SELECT id FROM request WHERE opening < ?"
            " OR (opening = ? AND noted_s < ?) LIMIT 256)",
            (past, self._opening, oldest),
        )

    @staticmethod
    def _store_revision(db: sqlite3.Connection, revision: int) -> None:
        db.execute("UPDATE state SET revision = ?", (revision,))

    def retire(self, text: str) -> None:
        """Permanently mark the store as migrated to another engine, and refuse all later writes.

        `text` describes the new location. Raises StorageFull, Busy or Broken. The store may have
        been marked despite the error, so reopen the store to find out.
        """
        with self._writing(spare=True) as db:
            db.execute("INSERT INTO tombstone VALUES (1, ?)", (text,))
        self._broken = True

    def take_duty(self, name: bytes, holder: str, *, take_over: bool = False) -> int | None:
        """Record `holder` as the holder of the duty `name`, and return the write's revision.

        Returns None if the duty already has a holder and `take_over` is false.
        """
        with self._writing(spare=True) as db:
            if take_over:
                db.execute("DELETE FROM duty WHERE name = ?", (name,))
            elif db.execute("SELECT 1 FROM duty WHERE name = ?", (name,)).fetchone():
                return None
            revision: int = self.revision + 1
            db.execute("INSERT INTO duty VALUES (?, ?, ?)", (name, holder, revision))
            self._store_revision(db, revision)
        self.revision = revision
        return revision

    def drop_duty(self, name: bytes, revision: int) -> None:
        """Release the duty `name`, which was won at `revision`.

        Does nothing if the duty has been won again since then.
        """
        with self._writing(spare=True) as db:
            db.execute("DELETE FROM duty WHERE name = ? AND revision = ?", (name, revision))

    def holders(self) -> dict[str, str]:
        """Return the holder of each duty, by name."""
        with self._reading() as (db, _, _):
            rows = db.execute("SELECT name, holder FROM duty").fetchall()
        return {name.decode(): holder for name, holder in rows}

    def compact(self, revision: int) -> None:
        """Remove history below `revision`. Raises InvalidRequest for a future revision."""
        if revision > self.revision:
            raise errors.InvalidRequest("cannot compact at a future revision")
        if revision <= self.compacted:
            return
        with self._writing(spare=True) as db:
            gone = "DELETE FROM record WHERE superseded <= ? AND revision < ?"
            db.execute(gone, (revision, revision))
            db.execute("UPDATE state SET compacted = ?", (revision,))
        self.compacted = revision

    def _compact_old(self) -> None:
        """Trim the history to `RETAINED_REVISIONS` once it has grown to twice that length.

        Errors are ignored here, because the next write reports them.
        """
        if self.revision - self.compacted >= 2 * RETAINED_REVISIONS:
            with contextlib.suppress(errors.StorageFull, Busy, Broken):
                self.compact(self.revision - RETAINED_REVISIONS)

    def empty_log(self) -> None:
        """Move the content of SQLite's write-ahead log into the database, and empty the log.

        This removes compacted records from the disk. SQLite empties the log by itself too, but
        rarely while the store is idle. The call is best effort: it silently gives up on an error,
        or if a reader blocks it.
        """
        if self._broken:
            return
        with contextlib.suppress(sqlite3.Error):
            self._writer.execute("PRAGMA busy_timeout = 0")
            try:
                self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            finally:
                self._writer.execute(f"PRAGMA busy_timeout = {BUSY_S * 1000:d}")

    def shrink(self) -> None:
        """Shrink the database file with VACUUM. Raises Busy or Broken.

        Does nothing if the disk has no room for the temporary copy that VACUUM needs.
        """
        try:
            self._writer.execute(f"PRAGMA max_page_count = {self.quota_pages + SPARE_PAGES:d}")
            self._writer.execute("VACUUM")
            self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        except sqlite3.Error as error:
            if is_busy(error):
                raise Busy from None
            if not isinstance(error, sqlite3.OperationalError):
                raise Broken(error.sqlite_errorname) from None

    def read(self, key: bytes) -> interface.Entry | None:
        """Return the entry currently stored under `key`, or None."""
        with self._reading() as (db, _, _):
            return current_entry(db, key)

    def list_page(
        self, prefix: bytes, after: bytes | None, at_revision: int | None, limit: int
    ) -> interface.Page:
        """Return up to `limit` entries whose keys start with `prefix`, in key order.

        `after` is the last key of the previous page. `at_revision` is the revision to read, and
        None means the latest. Raises Compacted if the revision is too old, and InvalidRequest if it
        is in the future.
        """
        with self._reading() as (db, head, compacted):
            at = head if at_revision is None else at_revision
            if at < compacted:
                raise errors.Compacted(compacted)
            if at > head:
                raise errors.InvalidRequest("cannot read at a future revision")
            low, high = bounds(prefix)
            # Use one lower bound: with two, SQLite seeks to the first and reads all earlier pages
            # again.
            if after is not None and after >= low:
                low = after + b"\0"
            rows = db.execute(
                "SELECT key, value, created, revision FROM record"
                " WHERE key >= ? AND key < ? AND revision <= ?"
                " AND (superseded IS NULL OR superseded > ?) AND deleted = 0 ORDER BY key LIMIT ?",
                (low, high, at, at, limit + 1),
            ).fetchall()
        return interface.Page(
            tuple(interface.Entry(*row) for row in rows[:limit]), at, len(rows) > limit
        )

    def changes(self, prefix: bytes, from_revision: int) -> tuple[list[interface.WatchBatch], int]:
        """Read the changes to keys that start with `prefix`, beginning at `from_revision`.

        Returns a limited number of batches, one per revision, and the revision at which the next
        call should continue. Raises Compacted if `from_revision` has been discarded.
        """
        with self._reading() as (db, head, compacted):
            if from_revision < compacted:
                raise errors.Compacted(compacted)
            # SQLite would choose the index by key, and read the whole history each time.
            rows = db.execute(
                "SELECT revision, key, value, created, deleted FROM record INDEXED BY record_order"
                " WHERE key >= ? AND key < ? AND revision >= ? ORDER BY revision, key LIMIT ?",
                (*bounds(prefix), from_revision, WATCH_ROWS),
            ).fetchall()
        if len(rows) == WATCH_ROWS:  # the last revision may be incomplete: return it next time
            head = rows[-1][0] - 1
        batches: dict[int, list[interface.Change]] = {}
        for revision, key, value, created, deleted in rows:
            if revision <= head:
                change = interface.Change(
                    interface.Entry(key, value, created, revision), bool(deleted)
                )
                batches.setdefault(revision, []).append(change)
        return [interface.WatchBatch(r, tuple(changes)) for r, changes in batches.items()], max(
            head + 1, from_revision
        )

    @contextlib.contextmanager
    def _reading(self) -> Iterator[tuple[sqlite3.Connection, int, int]]:
        """Run the `with` block in a read transaction.

        Yields (connection, current revision, oldest revision that can still be read).
        """
        db = self._reader
        try:
            db.execute("BEGIN")
            head, compacted = db.execute("SELECT revision, compacted FROM state").fetchone()
            yield db, head, compacted
        except sqlite3.Error as error:
            raise unreadable(error) from None
        finally:
            roll_back(db)

    def size_bytes(self) -> int:
        """Return the size of the database in bytes, not counting free pages."""
        with self._reading() as (db, _, _):
            pages = db.execute("PRAGMA page_count").fetchone()[0]
            free = db.execute("PRAGMA freelist_count").fetchone()[0]
        return int(pages - free) * PAGE_BYTES

    def close(self) -> None:
        """Close the database connections, and then release the store's lock file."""
        self._resources.close()


def tombstone_of(path: Path) -> str | None:
    """Return the note on where the store at `path` was migrated to, or None if it was not.

    Raises Unavailable if another program has locked the file, and IntegrityError if the file is
    damaged.
    """
    if not path.exists():
        return None
    try:
        with contextlib.closing(connect(path)) as db:
            found = db.execute("SELECT text FROM tombstone").fetchone()
    except sqlite3.Error as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_ERROR:
            return None  # a crash came before the tables
        raise unreadable(error) from None
    return None if found is None else str(found[0])
