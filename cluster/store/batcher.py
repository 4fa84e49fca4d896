"""Sends this manager's writes to the engine, many in one transaction.

Even a small transaction costs a disk write on every manager, so large batches are best. Writes wait
in one queue, and only one transaction is in flight at a time. The next transaction takes the writes
that were queued meanwhile.

After a large batch, the batcher pauses briefly, so that the same callers can queue their next
writes. Without the pause, each caller would miss every second batch.

Each transaction also appends an *audit record* to an audit chain. An audit record contains the
digest of the previous record (see `audit_chain`), so a chain cannot grow while the outcome of its
last transaction is unknown. Therefore there are two senders, called *lanes*, each with its own
chain. While one lane resolves an unknown outcome, the other lane sends.

The engine gives one of three results:

- Committed: the writes succeed, and the lane's chain advances.
- CompareFailed: the conflicting writes fail. The others are retried.
- OutcomeUnknown: the lane tries to cancel the transaction. If that works, the writes are retried.
  If the transaction was already committed, they succeed. If the outcome is still unknown, they
  raise OutcomeUnknown, and the lane keeps asking.

Retried writes are batched again. In a test where 2 % of writes conflicted, that gave 4,155 writes
per second. Retrying them singly gave 1,155. Source: ADR 0002.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Iterator
from typing import Final

import structlog

from strongroom.cluster.engine import interface
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.envelope import seal_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.audit_chain import AUDIT_KIND, ChainHead
from strongroom.cluster.store.barrier import OwnCommits
from strongroom.cluster.store.batch import MAX_WRITES, Pending, drop_duplicates, take_batch
from strongroom.cluster.store.key_epochs import KeyringCell
from strongroom.cluster.store.records.audit import AuditRecord
from strongroom.cluster.store.records.codec import encode

log = structlog.get_logger(__name__)

LANES: Final = 2
RESOLVE_S: Final = 10.0
"""How long writers wait to learn whether a transaction with an unknown outcome was applied."""
RESOLVE_RETRY_S: Final = 0.5
COMMIT_S: Final = 30.0
"""The time limit of a write, including its time in the queue."""
KEYRING_S: Final = 10.0
"""How long a batch waits for a keyring that another manager has stored."""
MANY_CALLERS: Final = 6
"""After a batch of this many writes or more, the batcher waits for the next batch to fill.

The number is high enough that the manager's background work alone does not cause a wait.
"""
ENOUGH_WRITES: Final = MAX_WRITES // 2
"""The queue length at which the batcher stops waiting for more writes."""
COLLECT_S: Final = 0.03
"""The longest time that the batcher waits for more writes before it sends a batch."""


class Batcher:
    """Queues this manager's writes, and sends them to the engine in batches while `run` runs."""

    def __init__(
        self,
        engine: interface.Engine,
        cell: KeyringCell,
        commits: OwnCommits,
        *,
        manager_id: ManagerId,
        boot: str,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self.engine = engine
        self.cell = cell
        self.commits = commits
        self.clock = clock
        self.entropy = entropy
        self._queue: deque[Pending] = deque()
        self._filled = asyncio.Event()
        self._lanes = [_Lane(self, ChainHead(manager_id, boot, number)) for number in range(LANES)]
        self.turn = asyncio.Lock()
        """The lock that lets only one sender (`_Lane`) send transactions at a time."""
        self._closed = False

    async def submit(self, write: Pending) -> int:
        """Queue a write, and return the revision at which it was committed.

        Raises:

        - AlreadyExists, StaleVersion or Conflict if a precondition failed
        - StorageFull or TransactionTooLarge if the write does not fit
        - NoQuorum on a timeout, if the write was certainly not applied
        - OutcomeUnknown if the write may have been applied
        - Unavailable if this manager is stopping
        """
        if self._closed:
            raise errors.Unavailable("this manager is stopping; ask another manager")
        if not write.fits_alone:
            raise errors.TransactionTooLarge
        self._queue.append(write)
        self._filled.set()
        try:
            async with asyncio.timeout(COMMIT_S):
                return await write.done
        except TimeoutError:
            # A write in the queue was never sent, or is known not to have been applied.
            if write in self._queue:
                self._queue.remove(write)
                raise errors.NoQuorum from None
            raise errors.OutcomeUnknown from None

    async def run(self) -> None:
        """Send the queued writes to the storage engine until cancelled."""
        try:
            async with asyncio.TaskGroup() as lanes:
                for lane in self._lanes:
                    lanes.create_task(lane.run(), name=f"store-lane-{lane.head.lane}")
        finally:
            self._closed = True
            while self._queue:
                self._queue.popleft().fail(errors.Unavailable("this manager is stopping"))

    def fail_pending(self) -> None:
        """End the wait of every writer now, with the same errors as at the timeout of `submit`.

        The lanes still find out the outcome of what they have sent.
        """
        while self._queue:
            self._queue.popleft().fail(errors.NoQuorum())
        for lane in self._lanes:
            _fail_batch(lane.batch, errors.OutcomeUnknown())

    async def next_batch(self) -> list[Pending]:
        """Wait until writes are queued, then remove and return the next batch."""
        while True:
            if batch := take_batch(self._queue):
                return batch
            self._filled.clear()
            await self._filled.wait()  # no timeout: the lane ends with the store

    async def collect(self, batch: list[Pending], took_s: float) -> None:
        """Wait briefly after sending `batch`, so that its callers can queue their next writes.

        They might have nothing more to write. So the wait is no longer than `took_s`, the time that
        `batch` took. At worst, this doubles the latency of a write.
        """
        finished = sum(write.done.done() for write in batch)  # the others are queued again
        expected = min(len(self._queue) + finished, ENOUGH_WRITES)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(took_s, COLLECT_S)):
                while len(self._queue) < expected:
                    self._filled.clear()
                    await self._filled.wait()

    def merge_again(self, writes: list[Pending]) -> None:
        """Put `writes` back at the front of the queue, to be retried in the next batch.

        Call this only if it is certain that the engine did not apply them.
        """
        self._queue.extendleft(reversed(writes))
        self._filled.set()


class _Lane:
    """One of the two senders that take turns sending batches to the storage engine.

    Each lane appends to its own audit chain. `head` is the current end of that chain.
    """

    def __init__(self, batcher: Batcher, head: ChainHead) -> None:
        self._batcher = batcher
        self._engine = batcher.engine
        self.head = head
        self.batch: list[Pending] = []
        """The writes that this lane sent last."""

    async def run(self) -> None:
        """Send batches of writes until cancelled.

        While this sender resolves a transaction with an unknown outcome, another sender takes over.
        """
        clock = self._batcher.clock
        while True:
            async with self._batcher.turn:
                unknown = None
                while unknown is None:
                    self.batch = batch = await self._batcher.next_batch()
                    began_s = clock.monotonic_s()
                    with _passing_errors_to(batch):
                        unknown = await self._send(batch)
                    if unknown is None and len(batch) >= MANY_CALLERS:
                        await self._batcher.collect(batch, clock.monotonic_s() - began_s)
            with _passing_errors_to(batch):
                await self._resolve_outcome(batch, *unknown)

    async def _send(self, batch: list[Pending]) -> tuple[AuditRecord, bytes] | None:
        """Send the writes of `batch` and the next audit record as one transaction.

        Normally each write succeeds, fails or is queued again, and the result is None. If the
        transaction's outcome is unknown, returns the audit record and the request id, to be passed
        to `_resolve_outcome`.
        """
        cell, entropy = self._batcher.cell, self._batcher.entropy
        # The transaction requires that this is still the stored keyring. So no record is committed
        # under a key that has been replaced, and that may be destroyed.
        keyring, unchanged_keyring = cell.keyring, cell.compare
        audit_record = self._build_audit_record(batch)
        audit_compares, audit_operations = self._seal_audit_record(audit_record, keyring)
        compares = drop_duplicates(
            [unchanged_keyring, *audit_compares]
            + [compare for write in batch for compare in (*write.compares, *write.guards)]
        )
        operations = audit_operations + [
            operation for write in batch for operation in write.seal_operations(keyring, entropy)
        ]
        request_id = entropy.token(interface.REQUEST_ID_SIZE)
        # Noted because a committed transaction can save a reader its barrier; see `barrier`.
        sending = self._batcher.commits.note_sending()
        match await self._engine.transact(request_id, compares, operations):
            case interface.Committed(revision):
                self._batcher.commits.note_committed(sending, revision)
                self._finish_batch(batch, audit_record, revision)
            case interface.CompareFailed(
                ()
            ):  # nothing was applied, but nobody is known to conflict
                self._batcher.merge_again(batch)
            case interface.CompareFailed(current):
                found = dict(zip(compares, current, strict=True))
                if not interface.holds(unchanged_keyring, found[unchanged_keyring]):
                    await self._await_keyring(batch, unchanged_keyring)
                else:
                    self._handle_conflict(batch, found, audit_compares)
            case interface.OutcomeUnknown(reason):
                log.warning("store.outcome_unknown", lane=self.head.lane, reason=reason)
                return audit_record, request_id
        return None

    def _build_audit_record(self, batch: list[Pending]) -> AuditRecord:
        entries = tuple(entry for write in batch for entry in write.audit)
        return self.head.build_next_record(
            entries, tuple(pair for write in batch for pair in write.writes)
        )

    def _seal_audit_record(
        self, audit_record: AuditRecord, keyring: Keyring
    ) -> tuple[list[interface.Compare], list[interface.Operation]]:
        """Return the conditions and operations that append `audit_record` to the audit chain.

        For the first record of a chain, the operations also register the chain, so that readers can
        find it.
        """
        key = keyring.stream_key(self.head.stream, audit_record.sequence)
        records = [(AUDIT_KIND, key, audit_record.sequence, encode(audit_record))]
        if self.head.sequence == 0:
            registration = self.head.registration(self._batcher.clock.now_s())
            kind = registration.kind.value
            registered = keyring.engine_key(kind, registration.id)
            records.append((kind, registered, 1, encode(registration)))
        puts: list[interface.Operation] = [
            interface.Put(
                key,
                seal_record(
                    keyring,
                    kind=kind,
                    engine_key=key,
                    generation=generation,
                    plaintext=plaintext,
                    entropy=self._batcher.entropy,
                ),
            )
            for kind, key, generation, plaintext in records
        ]
        return [interface.Absent(put.key) for put in puts], puts

    def _finish_batch(self, batch: list[Pending], audit_record: AuditRecord, revision: int) -> None:
        self.head = self.head.after(audit_record)
        for write in batch:
            write.succeed(revision)

    def _handle_conflict(
        self,
        batch: list[Pending],
        found: dict[interface.Compare, interface.Entry | None],
        audit_compares: list[interface.Compare],
    ) -> None:
        """Fail the conflicting writes of a refused transaction, and requeue its other writes.

        `found` maps each condition to the engine's current entry for the key. `audit_compares` are
        the conditions for appending the audit record.
        """
        if not all(interface.holds(compare, found[compare]) for compare in audit_compares):
            log.error("store.integrity", kind=AUDIT_KIND, what="another writer in our chain")
            raise errors.AuditChainBroken("another writer appended to this manager's audit chain")
        again = []
        for write in batch:
            error = write.find_conflict(found)
            if error is None:
                again.append(write)
            else:
                write.fail(error)
        # Without a write to blame, the same batch would be sent for ever.
        if len(again) == len(batch):
            raise errors.InvariantViolation("the engine refused compares that hold")
        self._batcher.merge_again(again)

    async def _await_keyring(self, batch: list[Pending], before: interface.Compare) -> None:
        """Wait until this manager has the new keyring, then requeue `batch`.

        Each transaction has a condition that the keyring is unchanged. `before` is that condition,
        which has just failed for `batch`.
        """
        await self._batcher.cell.wait_changed(before, KEYRING_S)
        self._batcher.merge_again(batch)

    async def _resolve_outcome(
        self, batch: list[Pending], audit_record: AuditRecord, request_id: bytes
    ) -> None:
        """Find out whether the transaction for `batch` was applied, by trying to cancel it.

        The lane repeats the attempt until it knows, and sends nothing else meanwhile. The writers
        wait only for the first attempt, and for at most `RESOLVE_S` seconds. Then they get
        OutcomeUnknown.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.call_later(RESOLVE_S, _fail_batch, batch, errors.OutcomeUnknown())
        try:
            while True:
                match await self._cancel(request_id):
                    case interface.Committed(revision):
                        return self._finish_batch(batch, audit_record, revision)
                    case interface.Cancelled():
                        return self._batcher.merge_again(batch)
                    case interface.OutcomeUnknown():
                        _fail_batch(batch, errors.OutcomeUnknown())
                await asyncio.sleep(RESOLVE_RETRY_S)
        finally:
            deadline.cancel()

    async def _cancel(
        self, request_id: bytes
    ) -> interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        try:
            return await self._engine.cancel(request_id)
        except errors.Unavailable as error:
            return interface.OutcomeUnknown(error.message)


@contextlib.contextmanager
def _passing_errors_to(batch: list[Pending]) -> Iterator[None]:
    """Fail all writes in `batch` if the `with` block raises an exception.

    A ClusterError is passed to the writers and then suppressed. Any other exception propagates, and
    the writers get OutcomeUnknown.
    """
    try:
        yield
    except errors.ClusterError as error:
        _fail_batch(batch, error)
    except BaseException:
        # The lane ends during a transaction, so its outcome stays unknown.
        _fail_batch(batch, errors.OutcomeUnknown())
        raise


def _fail_batch(batch: list[Pending], error: errors.ClusterError) -> None:
    for write in batch:
        write.fail(error)
