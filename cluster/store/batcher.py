"""The batcher: merges concurrent writes into one transaction after the other.

Theory of operation. Writes wait in one queue, and the next transaction takes what is there. Two
transactions in flight would each have half of the writes, and every transaction costs all managers
and engines. For the same reason, the next one waits briefly after a transaction of many callers:
else they and those who wait in the queue would take turns as two halves. There are two lanes, each
with its own audit chain, because the next link needs the digest of the last: while one lane
resolves an unknown outcome, the other sends.

    result of the engine     the batch's writes                         the lane's chain
    Committed                succeed                                    advances
    CompareFailed            conflicting ones fail, others are retried  unchanged
    OutcomeUnknown           resolved by cancelling the request id:
      Committed                succeed                                  advances
      Cancelled                are retried                              unchanged
      still unknown            raise OutcomeUnknown                     unknown: the lane resolves
                                                                        it before its next batch

After a conflict the other writes are merged again, not retried one by one: that would cut the
throughput from 4,155/s to 1,155/s at 2 % conflicts. Source: ADR 0002.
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
from strongroom.cluster.store.batch import MAX_WRITES, Pending, distinct, take
from strongroom.cluster.store.key_epochs import KeyringCell
from strongroom.cluster.store.records.audit import AuditRecord
from strongroom.cluster.store.records.codec import encode

log = structlog.get_logger(__name__)

LANES: Final = 2
SETTLE_S: Final = 10.0
"""How long writers wait until the unknown outcome of their batch is resolved."""
SETTLE_RETRY_S: Final = 0.5
COMMIT_S: Final = 30.0
"""Total timeout of a write."""
KEYRING_S: Final = 10.0
MANY_CALLERS: Final = 6
"""After a transaction of fewer writes, the next one is not delayed. Deliveries and duties together
have fewer under way."""
ENOUGH_WRITES: Final = MAX_WRITES // 2
"""So many are sent without waiting for more."""
COLLECT_S: Final = 0.03
"""The longest wait for more writes."""


class Batcher:
    """Merges writes; `run` runs the lanes."""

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
        """Locked by the lane that sends."""
        self._closed = False

    async def submit(self, write: Pending) -> int:
        """Return the revision at which the write was committed.

        Raises AlreadyExists, StaleVersion or Conflict if a compare failed, StorageFull or
        TransactionTooLarge if the engine refuses, NoQuorum if the write was certainly not sent,
        OutcomeUnknown if it may have been applied.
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
            if write in self._queue:
                self._queue.remove(write)
                raise errors.NoQuorum from None
            raise errors.OutcomeUnknown from None

    async def run(self) -> None:
        """Run the lanes until cancelled."""
        try:
            async with asyncio.TaskGroup() as lanes:
                for lane in self._lanes:
                    lanes.create_task(lane.run(), name=f"store-lane-{lane.head.lane}")
        finally:
            self._closed = True
            while self._queue:
                self._queue.popleft().fail(errors.Unavailable("this manager is stopping"))

    async def next_batch(self) -> list[Pending]:
        """Wait for writes and return those of one batch."""
        while True:
            if batch := take(self._queue):
                return batch
            self._filled.clear()
            await self._filled.wait()  # no timeout: the lane ends with the store

    async def collect(self, batch: list[Pending], took_s: float) -> None:
        """Wait for the next writes of a batch's callers, at most as long as the batch took.

        So waiting in vain at most doubles the time of a write.
        """
        answered = sum(write.done.done() for write in batch)  # the others are queued again
        expected = min(len(self._queue) + answered, ENOUGH_WRITES)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(took_s, COLLECT_S)):
                while len(self._queue) < expected:
                    self._filled.clear()
                    await self._filled.wait()

    def merge_again(self, writes: list[Pending]) -> None:
        """Return writes that were certainly not applied to the front of the queue."""
        self._queue.extendleft(reversed(writes))
        self._filled.set()


class _Lane:
    """One audit chain."""

    def __init__(self, batcher: Batcher, head: ChainHead) -> None:
        self._batcher = batcher
        self._engine = batcher.engine
        self.head = head

    async def run(self) -> None:
        """Send one batch after the other until cancelled, in turn with the other lane."""
        clock = self._batcher.clock
        while True:
            async with self._batcher.turn:
                unknown = None
                while unknown is None:
                    batch = await self._batcher.next_batch()
                    began_s = clock.monotonic_s()
                    with _answering(batch):
                        unknown = await self._send(batch)
                    if unknown is None and len(batch) >= MANY_CALLERS:
                        await self._batcher.collect(batch, clock.monotonic_s() - began_s)
            with _answering(batch):
                await self._settle(batch, *unknown)

    async def _send(self, batch: list[Pending]) -> tuple[AuditRecord, bytes] | None:
        """Send a batch; return its link and request id if the outcome is unknown."""
        cell, entropy = self._batcher.cell, self._batcher.entropy
        keyring, unchanged_keyring = cell.keyring, cell.compare
        record = self._link(batch)
        own_compares, own_operations = self._own(record, keyring)
        compares = distinct(
            [unchanged_keyring, *own_compares]
            + [compare for write in batch for compare in (*write.compares, *write.guards)]
        )
        operations = own_operations + [
            operation for write in batch for operation in write.operations(keyring, entropy)
        ]
        request_id = entropy.token(interface.REQUEST_ID_SIZE)
        sending = self._batcher.commits.sending()
        match await self._engine.transact(request_id, compares, operations):
            case interface.Committed(revision):
                self._batcher.commits.committed(sending, revision)
                self._committed(batch, record, revision)
            case interface.CompareFailed(()):
                self._batcher.merge_again(batch)
            case interface.CompareFailed(current):
                met = dict(zip(compares, current, strict=True))
                if not interface.holds(unchanged_keyring, met[unchanged_keyring]):
                    await self._await_keyring(batch, unchanged_keyring)
                else:
                    self._conflicted(batch, met, own_compares)
            case interface.OutcomeUnknown(reason):
                log.warning("store.outcome_unknown", lane=self.head.lane, reason=reason)
                return record, request_id
        return None

    def _link(self, batch: list[Pending]) -> AuditRecord:
        entries = tuple(entry for write in batch for entry in write.audit)
        return self.head.link(entries, tuple(pair for write in batch for pair in write.writes))

    def _own(
        self, record: AuditRecord, keyring: Keyring
    ) -> tuple[list[interface.Compare], list[interface.Operation]]:
        """Return compares and writes of the audit link and, with the first link, the
        registration."""
        key = keyring.stream_key(self.head.stream, record.sequence)
        sealed = [(AUDIT_KIND, key, record.sequence, encode(record))]
        if self.head.sequence == 0:
            registration = self.head.registration(self._batcher.clock.now_s())
            kind = registration.kind.value
            registered = keyring.engine_key(kind, registration.id)
            sealed.append((kind, registered, 1, encode(registration)))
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
            for kind, key, generation, plaintext in sealed
        ]
        return [interface.Absent(put.key) for put in puts], puts

    def _committed(self, batch: list[Pending], record: AuditRecord, revision: int) -> None:
        self.head = self.head.after(record)
        for write in batch:
            write.succeed(revision)

    def _conflicted(
        self,
        batch: list[Pending],
        met: dict[interface.Compare, interface.Entry | None],
        own: list[interface.Compare],
    ) -> None:
        """Fail the writes whose compares failed and retry the others."""
        if not all(interface.holds(compare, met[compare]) for compare in own):
            log.error("store.integrity", kind=AUDIT_KIND, what="another writer in our chain")
            raise errors.AuditChainBroken("another writer appended to this manager's audit chain")
        again = []
        for write in batch:
            error = write.violated(met)
            if error is None:
                again.append(write)
            else:
                write.fail(error)
        if len(again) == len(batch):
            raise errors.InvariantViolation("the engine refused compares that hold")
        self._batcher.merge_again(again)

    async def _await_keyring(self, batch: list[Pending], before: interface.Compare) -> None:
        """Retry a batch with the new keyring, once the watch has delivered it."""
        await self._batcher.cell.wait_changed(before, KEYRING_S)
        self._batcher.merge_again(batch)

    async def _settle(self, batch: list[Pending], record: AuditRecord, request_id: bytes) -> None:
        """Resolve the outcome of a transaction; the lane sends nothing until then."""
        loop = asyncio.get_running_loop()
        deadline = loop.call_later(SETTLE_S, _fail, batch, errors.OutcomeUnknown())
        try:
            while True:
                match await self._cancel(request_id):
                    case interface.Committed(revision):
                        return self._committed(batch, record, revision)
                    case interface.Cancelled():
                        return self._batcher.merge_again(batch)
                    case interface.OutcomeUnknown():
                        _fail(batch, errors.OutcomeUnknown())
                await asyncio.sleep(SETTLE_RETRY_S)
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
def _answering(batch: list[Pending]) -> Iterator[None]:
    """Pass an error on to the writers of a batch; all but a ClusterError also end the lane."""
    try:
        yield
    except errors.ClusterError as error:
        _fail(batch, error)
    except BaseException:
        # The lane ends during a transaction, so its outcome stays unknown.
        _fail(batch, errors.OutcomeUnknown())
        raise


def _fail(batch: list[Pending], error: errors.ClusterError) -> None:
    for write in batch:
        write.fail(error)
