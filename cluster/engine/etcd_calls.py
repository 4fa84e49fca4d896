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

from strongroom.cluster.engine import etcd_channel, interface
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_lease import RollingLease
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import errors

APPLIED = b"+"
CANCELLED = b"x"
READ_GIVE_UP_S: Final = 5.0
RETRY_S: Final = (0.02, 0.1)

Result = TypeVar("Result")


def transaction(
    request_id: bytes,
    compares: Sequence[interface.Compare],
    operations: Sequence[interface.Operation],
    lease: int,
) -> pb.TxnRequest:
    """Return a guarded transaction; the record of its request id expires with `lease`."""
    return pb.TxnRequest(
        compare=[_unrecorded(request_id), *map(_compare, compares)],
        success=[_record(request_id, APPLIED, lease), *map(_operation, operations)],
        failure=[_look(etcd_channel.REQUEST + request_id)],
    )


def cancellation(request_id: bytes, lease: int) -> pb.TxnRequest:
    """Return the transaction that prevents a request id from ever committing."""
    return pb.TxnRequest(
        compare=[_unrecorded(request_id)],
        success=[_record(request_id, CANCELLED, lease)],
        failure=[_look(etcd_channel.REQUEST + request_id)],
    )


@dataclass(frozen=True, slots=True)
class Refused:
    """A compare failed at this revision."""

    revision: int


def outcome(reply: pb.TxnResponse) -> interface.Committed | interface.Cancelled | Refused:
    """Return the outcome in a reply to `transaction`."""
    revision = reply.header.revision
    if reply.succeeded:
        return interface.Committed(revision)
    return recorded(_looked_up(reply.responses[0])) or Refused(revision)


def settled(reply: pb.TxnResponse) -> interface.Committed | interface.Cancelled:
    """Return the outcome in a reply to `cancellation`."""
    if reply.succeeded:
        return interface.Cancelled()
    known = recorded(_looked_up(reply.responses[0]))
    if known is None:
        raise errors.InvariantViolation("a request id was both present and absent at one revision")
    return known


def recorded(kv: pb.KeyValue | None) -> interface.Committed | interface.Cancelled | None:
    """Return the outcome in a request id's record, written at the revision of its transaction."""
    if kv is None:
        return None
    return interface.Cancelled() if kv.value == CANCELLED else interface.Committed(kv.mod_revision)


def _unrecorded(request_id: bytes) -> pb.Compare:
    return pb.Compare(
        key=etcd_channel.REQUEST + request_id,
        target=pb.Compare.CREATE,
        result=pb.Compare.EQUAL,
        create_revision=0,
    )


def _record(request_id: bytes, value: bytes, lease: int) -> pb.RequestOp:
    put = pb.PutRequest(key=etcd_channel.REQUEST + request_id, value=value, lease=lease)
    return pb.RequestOp(request_put=put)


def _stored(compare: interface.Compare) -> bytes:
    return (
        etcd_channel.CAMPAIGN if isinstance(compare, interface.StillElected) else etcd_channel.DATA
    ) + compare.key


def _compare(compare: interface.Compare) -> pb.Compare:
    key = _stored(compare)
    if isinstance(compare, interface.Absent):
        return pb.Compare(
            key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=0
        )
    return pb.Compare(
        key=key,
        target=pb.Compare.MOD,
        result=pb.Compare.EQUAL,
        mod_revision=compare.mod_revision,
    )


def _operation(operation: interface.Operation) -> pb.RequestOp:
    key = etcd_channel.DATA + operation.key
    if isinstance(operation, interface.Put):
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
        self, channel: etcd_channel.EtcdChannel, clock: Clock, entropy: Entropy, *, give_up_s: float
    ) -> None:
        self._entropy = entropy
        self._give_up_s = give_up_s
        self._terms = etcd_channel.TermWatch(channel)
        self.lease = RollingLease(self._terms, clock)

    async def settle(
        self, request_id: bytes, build: Callable[[int], pb.TxnRequest]
    ) -> pb.TxnResponse | interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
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
            return interface.OutcomeUnknown(attempts.reason)
        except errors.StorageFull:
            raise
        except errors.Unavailable as unanswered:
            return interface.OutcomeUnknown(unanswered.message)

    async def _attempt(
        self, build: Callable[[int], pb.TxnRequest], attempts: "_Attempts"
    ) -> pb.TxnResponse | None:
        """Send once; None when there was no reply. Raises TransactionTooLarge."""
        lease = 0
        try:
            lease = await self.lease.current()
            return await self._terms.ask(etcd_channel.TXN, build(lease))
        except etcd_channel.NewTerm:
            attempts.note(
                etcd_channel.Fate.UNKNOWN if lease else etcd_channel.Fate.NOT_SENT,
                "the leader changed",
            )
        except grpc.aio.AioRpcError as error:
            fate = etcd_channel.fate_of(error)
            if fate is etcd_channel.Fate.REFUSED:
                raise errors.TransactionTooLarge(f"the engine refuses: {error.details()}") from None
            if fate is etcd_channel.Fate.LEASE_GONE:
                self.lease.discard(lease)
            if fate is etcd_channel.Fate.UNKNOWN and not lease:
                fate = etcd_channel.Fate.NOT_SENT  # the lease failed; the transaction was not sent
            attempts.note(fate, error.details() or error.code().name)
        return None

    async def _settle_full(
        self, request_id: bytes, attempts: "_Attempts"
    ) -> interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        """Find the outcome after "database space exceeded", which may follow an applied
        transaction.

        Raises StorageFull if the id has no record and no earlier attempt can still write one.
        """
        request = pb.RangeRequest(key=etcd_channel.REQUEST + request_id)
        reply = await self.retry(lambda: self._terms.ask(etcd_channel.RANGE, request))
        known = recorded(reply.kvs[0] if reply.kvs else None)
        if known is not None:
            return known
        if attempts.may_land:
            return interface.OutcomeUnknown(
                "the storage engine is full, and an earlier attempt may be applied"
            )
        raise errors.StorageFull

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
                    except etcd_channel.NewTerm:
                        continue
                    except grpc.aio.AioRpcError as error:
                        fate = etcd_channel.fate_of(error)
                        if fate in {
                            etcd_channel.Fate.REFUSED,
                            etcd_channel.Fate.COMPACTED,
                            etcd_channel.Fate.FULL,
                        }:
                            raise _refusal(error, fate) from None
                        reached = fate is not etcd_channel.Fate.NOT_SENT
                    await self._pause()
        except TimeoutError:
            if reached:
                raise errors.NoQuorum from None
            raise errors.Unavailable(
                "the storage engine is not running; see the manager's log"
            ) from None

    async def found(
        self, compares: Sequence[interface.Compare], revision: int
    ) -> interface.CompareFailed:
        """Return what the compares of a refused transaction found; raises as `retry` does."""
        looks = [_look(_stored(compare), revision) for compare in compares]
        reply = await self.retry(
            lambda: self._terms.ask(etcd_channel.TXN, pb.TxnRequest(success=looks))
        )
        met = (_looked_up(response) for response in reply.responses)
        return interface.CompareFailed(
            tuple(None if kv is None else etcd_channel.entry_of(kv) for kv in met)
        )

    async def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        """Return the reply to a read; raises as `retry` does."""
        return await self.retry(lambda: self._terms.ask(etcd_channel.RANGE, request))

    def close(self) -> None:
        """Stop asking for the term."""
        self._terms.close()


class _Attempts:
    """What is known about the attempts with one request id."""

    def __init__(self) -> None:
        self.may_land = False
        self.met_full = False
        self.reason = "the storage engine does not answer"

    def note(self, fate: etcd_channel.Fate, reason: str) -> None:
        """Record an attempt without a reply."""
        self.may_land = self.may_land or fate is etcd_channel.Fate.UNKNOWN
        self.met_full = fate is etcd_channel.Fate.FULL
        self.reason = reason


def _refusal(error: grpc.aio.AioRpcError, fate: etcd_channel.Fate) -> errors.ClusterError:
    if fate is etcd_channel.Fate.COMPACTED:
        return errors.Compacted(0)
    if fate is etcd_channel.Fate.FULL:
        return errors.StorageFull()
    return errors.InvalidRequest(f"the storage engine refuses: {error.details()}")
