"""Transactions and reads over etcd: translated to its messages, and sent until they are answered,
refused or timed out.

Every transaction compares that its request id has no record, and writes one. So it is safe to
resend. If it is refused, it reads that record: the id is known (applied before, or cancelled), or a
compare failed. What the compares found is read afterwards, at the revision of the refusal: each
member keeps and parses a whole transaction, and reads in every one cost engines a sixth of their
processor time. Timeouts run on the event loop's clock.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

import grpc.aio

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import (
    CAMPAIGN,
    DATA,
    RANGE,
    REQUEST,
    TXN,
    EtcdChannel,
    Fate,
    NewTerm,
    TermWatch,
    entry_of,
    fate_of,
)
from strongroom.cluster.engine.etcd_lease import RollingLease
from strongroom.cluster.engine.interface import (
    Absent,
    Cancelled,
    Committed,
    Compare,
    CompareFailed,
    Held,
    Operation,
    OutcomeUnknown,
    Put,
)
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Compacted,
    InvalidRequest,
    InvariantViolation,
    NoQuorum,
    StorageFull,
    TransactionTooLarge,
    Unavailable,
)

APPLIED = b"+"
CANCELLED = b"x"
READ_GIVE_UP_S: Final = 5.0
RETRY_S: Final = (0.02, 0.1)

Result = TypeVar("Result")


def transaction(
    request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation], lease: int
) -> pb.TxnRequest:
    """Return a guarded transaction; the record of its request id expires with `lease`."""
    return pb.TxnRequest(
        compare=[_unrecorded(request_id), *map(_compare, compares)],
        success=[_record(request_id, APPLIED, lease), *map(_operation, operations)],
        failure=[_look(REQUEST + request_id)],
    )


def cancellation(request_id: bytes, lease: int) -> pb.TxnRequest:
    """Return the transaction that prevents a request id from ever committing."""
    return pb.TxnRequest(
        compare=[_unrecorded(request_id)],
        success=[_record(request_id, CANCELLED, lease)],
        failure=[_look(REQUEST + request_id)],
    )


@dataclass(frozen=True, slots=True)
class Refused:
    """A compare failed at this revision."""

    revision: int


def outcome(reply: pb.TxnResponse) -> Committed | Cancelled | Refused:
    """Return the outcome in a reply to `transaction`."""
    revision = reply.header.revision
    if reply.succeeded:
        return Committed(revision)
    return recorded(_looked_up(reply.responses[0])) or Refused(revision)


def settled(reply: pb.TxnResponse) -> Committed | Cancelled:
    """Return the outcome in a reply to `cancellation`."""
    if reply.succeeded:
        return Cancelled()
    known = recorded(_looked_up(reply.responses[0]))
    if known is None:
        raise InvariantViolation("a request id was both present and absent at one revision")
    return known


def recorded(kv: pb.KeyValue | None) -> Committed | Cancelled | None:
    """Return the outcome in a request id's record, written at the revision of its transaction."""
    if kv is None:
        return None
    return Cancelled() if kv.value == CANCELLED else Committed(kv.mod_revision)


def _unrecorded(request_id: bytes) -> pb.Compare:
    return pb.Compare(
        key=REQUEST + request_id,
        target=pb.Compare.CREATE,
        result=pb.Compare.EQUAL,
        create_revision=0,
    )


def _record(request_id: bytes, value: bytes, lease: int) -> pb.RequestOp:
    put = pb.PutRequest(key=REQUEST + request_id, value=value, lease=lease)
    return pb.RequestOp(request_put=put)


def _stored(compare: Compare) -> bytes:
    return (CAMPAIGN if isinstance(compare, Held) else DATA) + compare.key


def _compare(compare: Compare) -> pb.Compare:
    key = _stored(compare)
    if isinstance(compare, Absent):
        return pb.Compare(
            key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=0
        )
    return pb.Compare(
        key=key,
        target=pb.Compare.MOD,
        result=pb.Compare.EQUAL,
        mod_revision=compare.mod_revision,
    )


def _operation(operation: Operation) -> pb.RequestOp:
    key = DATA + operation.key
    if isinstance(operation, Put):
        return pb.RequestOp(request_put=pb.PutRequest(key=key, value=operation.value))
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))


def _look(key: bytes, revision: int = 0) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, revision=revision))


def _looked_up(response: pb.ResponseOp) -> pb.KeyValue | None:
    found = response.response_range.kvs
    return found[0] if found else None


class EtcdCalls:
    """Calls with retries to one member."""

    def __init__(
        self, channel: EtcdChannel, clock: Clock, entropy: Entropy, *, give_up_s: float
    ) -> None:
        self._entropy = entropy
        self._give_up_s = give_up_s
        self._terms = TermWatch(channel)
        self.lease = RollingLease(self._terms, clock)

    async def settle(
        self, request_id: bytes, build: Callable[[int], pb.TxnRequest]
    ) -> pb.TxnResponse | Committed | Cancelled | OutcomeUnknown:
        """Send until there is a reply, a definite refusal or a timeout."""
        attempts = _Attempts()
        try:
            async with asyncio.timeout(self._give_up_s):
                while True:
                    reply = await self._attempt(build, attempts)
                    if reply is not None:
                        return reply
                    if attempts.met_full:
                        return await self._settle_full(request_id, attempts)
                    await self._pause()
        except TimeoutError:
            return OutcomeUnknown(attempts.reason)
        except StorageFull:
            raise
        except Unavailable as unanswered:
            return OutcomeUnknown(unanswered.message)

    async def _attempt(
        self, build: Callable[[int], pb.TxnRequest], attempts: "_Attempts"
    ) -> pb.TxnResponse | None:
        """Send once; None when there was no reply. Raises TransactionTooLarge."""
        lease = 0
        try:
            lease = await self.lease.current()
            return await self._terms.ask(TXN, build(lease))
        except NewTerm:
            attempts.note(Fate.UNKNOWN if lease else Fate.NOT_SENT, "the leader changed")
        except grpc.aio.AioRpcError as error:
            fate = fate_of(error)
            if fate is Fate.REFUSED:
                raise TransactionTooLarge(f"the engine refuses: {error.details()}") from None
            if fate is Fate.LEASE_GONE:
                self.lease.discard(lease)
            if fate is Fate.UNKNOWN and not lease:
                fate = Fate.NOT_SENT  # the lease failed; the transaction was not sent
            attempts.note(fate, error.details() or error.code().name)
        return None

    async def _settle_full(
        self, request_id: bytes, attempts: "_Attempts"
    ) -> Committed | Cancelled | OutcomeUnknown:
        """Find the outcome after "database space exceeded", which may follow an applied
        transaction.

        Raises StorageFull if the id has no record and no earlier attempt can still write one.
        """
        request = pb.RangeRequest(key=REQUEST + request_id)
        reply = await self.retry(lambda: self._terms.ask(RANGE, request))
        known = recorded(reply.kvs[0] if reply.kvs else None)
        if known is not None:
            return known
        if attempts.may_land:
            return OutcomeUnknown(
                "the storage engine is full, and an earlier attempt may be applied"
            )
        raise StorageFull

    async def _pause(self) -> None:
        await asyncio.sleep(self._entropy.uniform(*RETRY_S))

    async def retry(self, ask: Callable[[], Awaitable[Result]]) -> Result:
        """Repeat a read until it is answered.

        Raises Compacted, StorageFull, InvalidRequest, NoQuorum or Unavailable.
        """
        reached = True
        try:
            async with asyncio.timeout(READ_GIVE_UP_S):
                while True:
                    try:
                        return await ask()
                    except NewTerm:
                        continue
                    except grpc.aio.AioRpcError as error:
                        fate = fate_of(error)
                        if fate in {Fate.REFUSED, Fate.COMPACTED, Fate.FULL}:
                            raise _refusal(error, fate) from None
                        reached = fate is not Fate.NOT_SENT
                    await self._pause()
        except TimeoutError:
            if reached:
                raise NoQuorum from None
            raise Unavailable("the storage engine is not running; see the manager's log") from None

    async def found(self, compares: Sequence[Compare], revision: int) -> CompareFailed:
        """Return what the compares of a refused transaction found; raises as `retry` does."""
        looks = [_look(_stored(compare), revision) for compare in compares]
        reply = await self.retry(lambda: self._terms.ask(TXN, pb.TxnRequest(success=looks)))
        met = (_looked_up(response) for response in reply.responses)
        return CompareFailed(tuple(None if kv is None else entry_of(kv) for kv in met))

    async def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        """Return the reply to a read; raises as `retry` does."""
        return await self.retry(lambda: self._terms.ask(RANGE, request))

    def close(self) -> None:
        """Stop asking for the term."""
        self._terms.close()


class _Attempts:
    """What is known about the attempts with one request id."""

    def __init__(self) -> None:
        self.may_land = False
        self.met_full = False
        self.reason = "the storage engine does not answer"

    def note(self, fate: Fate, reason: str) -> None:
        """Record an attempt without a reply."""
        self.may_land = self.may_land or fate is Fate.UNKNOWN
        self.met_full = fate is Fate.FULL
        self.reason = reason


def _refusal(error: grpc.aio.AioRpcError, fate: Fate) -> ClusterError:
    if fate is Fate.COMPACTED:
        return Compacted(0)
    if fate is Fate.FULL:
        return StorageFull()
    return InvalidRequest(f"the storage engine refuses: {error.details()}")
