"""What to do when etcd does not reply: send again, without ever applying a write twice.

A request can get no reply because the member restarts, the leader has changed, or there is no
majority. A read is simply repeated. A write is harder, because the sender cannot know whether it
was applied. So every transaction has a random request id, and is sent to etcd in this form:

    if    the request id has no record, and the caller's compares hold
    then  write the record of the request id, and the caller's operations
    else  read the record of the request id

Of all copies of such a transaction, at most one is applied. The reply to any copy has the outcome:

- If the "then" branch ran, this copy was committed.
- If the record says APPLIED, an earlier copy was committed, at the revision of the record.
- If the record says CANCELLED, no copy will ever be committed.
- If the "else" branch found no record, one of the caller's compares failed.

A request id is *cancelled* by writing its record before the transaction does. If no reply comes in
time, the outcome stays unknown: the write may be in a member's Raft log, and be committed when a
majority is available again.

After a compare has failed, a second request reads the compared keys at the revision of the failure.
These reads could be in the "else" branch. But every member stores and parses each whole
transaction, so the extra reads would take a sixth of the members' CPU time.

Timeouts use the event loop's clock.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

import grpc.aio

from strongroom.cluster.engine import etcd_channel, interface
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_lease import RollingLease
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import errors

APPLIED = b"+"
CANCELLED = b"x"
"""The value stored under a request id to say that its transaction was cancelled.

A committed transaction has `APPLIED` instead.
"""
READ_GIVE_UP_S: Final = 5.0
RETRY_S: Final = (0.02, 0.1)
"""The range, in seconds, of the random delay before a request to etcd is retried."""


def build_transaction(
    request_id: bytes,
    compares: Sequence[interface.Compare],
    operations: Sequence[interface.Operation],
    lease: int,
) -> pb.TxnRequest:
    """Build an etcd transaction that is applied at most once, however often it is sent.

    The transaction also writes a record of `request_id`, and applies only if that record does not
    exist yet. etcd deletes the record when `lease` expires, so these records do not pile up.
    """
    return pb.TxnRequest(
        compare=[_build_id_compare(request_id), *map(_build_compare, compares)],
        success=[_build_id_record(request_id, APPLIED, lease), *map(_build_operation, operations)],
        failure=[_build_read(etcd_channel.REQUEST + request_id)],
    )


def build_cancellation(request_id: bytes, lease: int) -> pb.TxnRequest:
    """Build an etcd request that cancels the transaction with the given `request_id`.

    The request marks the id as cancelled, unless the transaction has already been committed. etcd
    deletes the mark when the etcd lease with the id `lease` expires.
    """
    return pb.TxnRequest(
        compare=[_build_id_compare(request_id)],
        success=[_build_id_record(request_id, CANCELLED, lease)],
        failure=[_build_read(etcd_channel.REQUEST + request_id)],
    )


@dataclass(frozen=True, slots=True)
class Refused:
    """The outcome of a transaction that was not applied, because a condition was false.

    etcd reports the revision at which it checked the conditions, but not which condition failed.
    """

    revision: int


def outcome_of_transaction(
    reply: pb.TxnResponse,
) -> interface.Committed | interface.Cancelled | Refused:
    """Return the outcome of a transaction from `build_transaction`, given etcd's `reply`."""
    revision = reply.header.revision
    if reply.succeeded:
        return interface.Committed(revision)
    return outcome_of_record(_kv_of(reply.responses[0])) or Refused(revision)


def outcome_of_cancellation(reply: pb.TxnResponse) -> interface.Committed | interface.Cancelled:
    """Return the outcome of a cancellation from `build_cancellation`, given etcd's `reply`."""
    if reply.succeeded:
        return interface.Cancelled()
    outcome = outcome_of_record(_kv_of(reply.responses[0]))
    if outcome is None:
        raise errors.InvariantViolation("a request id was both present and absent at one revision")
    return outcome


def outcome_of_record(kv: pb.KeyValue | None) -> interface.Committed | interface.Cancelled | None:
    """Return whether a transaction was committed or cancelled, or None if `kv` is None.

    `kv` is the record under the transaction's request id. A committed transaction has written that
    record itself, so the record also gives the revision of the commit.
    """
    if kv is None:
        return None
    return interface.Cancelled() if kv.value == CANCELLED else interface.Committed(kv.mod_revision)


def _build_id_compare(request_id: bytes) -> pb.Compare:
    """Return the transaction condition that etcd has no record of `request_id` yet."""
    return pb.Compare(
        key=etcd_channel.REQUEST + request_id,
        target=pb.Compare.CREATE,
        result=pb.Compare.EQUAL,
        # etcd's way to say "does not exist".
        create_revision=0,
    )


def _build_id_record(request_id: bytes, value: bytes, lease: int) -> pb.RequestOp:
    put = pb.PutRequest(key=etcd_channel.REQUEST + request_id, value=value, lease=lease)
    return pb.RequestOp(request_put=put)


def _stored_key_of(compare: interface.Compare) -> bytes:
    """Return the full etcd key that `compare` tests, including the prefix of its keyspace."""
    return (
        etcd_channel.CAMPAIGN if isinstance(compare, interface.StillElected) else etcd_channel.DATA
    ) + compare.key


def _build_compare(compare: interface.Compare) -> pb.Compare:
    key = _stored_key_of(compare)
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


def _build_operation(operation: interface.Operation) -> pb.RequestOp:
    key = etcd_channel.DATA + operation.key
    if isinstance(operation, interface.Put):
        return pb.RequestOp(request_put=pb.PutRequest(key=key, value=operation.value))
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))


def _build_read(key: bytes, revision: int = 0) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, revision=revision))


def _kv_of(response: pb.ResponseOp) -> pb.KeyValue | None:
    kvs = response.response_range.kvs
    return kvs[0] if kvs else None


class EtcdCalls:
    """Sends requests to the local etcd member, and retries each request that gets no reply."""

    def __init__(
        self, channel: etcd_channel.EtcdChannel, clock: Clock, entropy: Entropy, *, give_up_s: float
    ) -> None:
        self._entropy = entropy
        self._give_up_s = give_up_s
        self._terms = etcd_channel.TermWatch(channel)
        self.lease = RollingLease(self._terms, clock)

    async def send_until_reply(
        self, request_id: bytes, build: Callable[[int], pb.TxnRequest]
    ) -> pb.TxnResponse | interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        """Send a transaction repeatedly, until etcd replies or `give_up_s` seconds have passed.

        The function `build` takes the id of an etcd lease, and returns the transaction to send.

        Normally returns etcd's reply. After a timeout, returns OutcomeUnknown. If etcd reports a
        full database, it may have applied the transaction anyway. The real outcome is then looked
        up by `request_id`, and returned.

        Raises StorageFull or TransactionTooLarge, but only if nothing can have been written.
        """
        attempts = _Attempts()
        try:
            async with asyncio.timeout(self._give_up_s):
                while True:
                    reply = await self._send_once(build, attempts)
                    if reply is not None:
                        return reply
                    if attempts.found_engine_full:
                        return await self._find_outcome_when_full(request_id, attempts)
                    await self._pause()
        except TimeoutError:
            # Not "failed": an attempt may be in a member's log, and be committed later.
            return interface.OutcomeUnknown(attempts.reason)
        except errors.StorageFull:  # a kind of Unavailable, but a definite refusal
            raise
        except errors.Unavailable as error:
            return interface.OutcomeUnknown(error.message)

    async def _send_once(
        self, build: Callable[[int], pb.TxnRequest], attempts: _Attempts
    ) -> pb.TxnResponse | None:
        """Send the transaction from `build` to etcd once, and return the reply.

        If no reply arrives, records the reason in `attempts` and returns None. Raises
        TransactionTooLarge.
        """
        lease = 0  # while it is 0, the transaction has not been sent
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

    async def _find_outcome_when_full(
        self, request_id: bytes, attempts: _Attempts
    ) -> interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        """Return the outcome of a transaction for which etcd said "database space exceeded".

        etcd may report that error even if it has applied the transaction, so the record of
        `request_id` is looked up. If there is none, StorageFull is raised. But if an earlier
        attempt could still be applied, the result is OutcomeUnknown.
        """
        request = pb.RangeRequest(key=etcd_channel.REQUEST + request_id)
        reply = await self.retry(lambda: self._terms.ask(etcd_channel.RANGE, request))
        outcome = outcome_of_record(reply.kvs[0] if reply.kvs else None)
        if outcome is not None:
            return outcome
        if attempts.may_be_applied:
            return interface.OutcomeUnknown(
                "the storage engine is full, and an earlier attempt may be applied"
            )
        raise errors.StorageFull

    async def _pause(self) -> None:
        await asyncio.sleep(self._entropy.uniform(*RETRY_S))

    async def retry[Result](self, ask: Callable[[], Awaitable[Result]]) -> Result:
        """Repeat a read from etcd until it gets a reply, for at most `READ_GIVE_UP_S` seconds.

        The function `ask` performs the read. A timeout raises NoQuorum if the local member was
        reachable, and Unavailable otherwise. If etcd refuses the read, the error is Compacted,
        StorageFull or InvalidRequest.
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
                            raise _error_of_refusal(error, fate) from None
                        reached = fate is not etcd_channel.Fate.NOT_SENT
                    await self._pause()
        except TimeoutError:
            if reached:
                raise errors.NoQuorum from None
            raise errors.Unavailable(
                "the storage engine is not running; see the manager's log"
            ) from None

    async def fetch_compared(
        self, compares: Sequence[interface.Compare], revision: int
    ) -> interface.CompareFailed:
        """Find out why a transaction failed, by reading the entries that its `compares` tested.

        They are read as of `revision`, the revision of the failure. Raises the same errors as
        `retry`.
        """
        reads = [_build_read(_stored_key_of(compare), revision) for compare in compares]
        reply = await self.retry(
            lambda: self._terms.ask(etcd_channel.TXN, pb.TxnRequest(success=reads))
        )
        kvs = (_kv_of(response) for response in reply.responses)
        return interface.CompareFailed(
            tuple(None if kv is None else etcd_channel.entry_of(kv) for kv in kvs)
        )

    async def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        """Read a range of keys from etcd, with retries. Raises the same errors as `retry`."""
        return await self.retry(lambda: self._terms.ask(etcd_channel.RANGE, request))

    def close(self) -> None:
        """Stop polling the local etcd member for a change of leader."""
        self._terms.close()


class _Attempts:
    """The results so far of the attempts to send one transaction to etcd."""

    def __init__(self) -> None:
        self.may_be_applied = False
        """Whether etcd may have applied the transaction in any attempt, or may still apply it."""
        self.found_engine_full = False
        """Whether the last attempt got "database space exceeded"."""
        self.reason = "the storage engine does not answer"

    def note(self, fate: etcd_channel.Fate, reason: str) -> None:
        """Record a failed attempt to send the transaction.

        `fate` says whether etcd may have applied it anyway, and `reason` is the error text.
        """
        self.may_be_applied = self.may_be_applied or fate is etcd_channel.Fate.UNKNOWN
        self.found_engine_full = fate is etcd_channel.Fate.FULL
        self.reason = reason


def _error_of_refusal(error: grpc.aio.AioRpcError, fate: etcd_channel.Fate) -> errors.ClusterError:
    if fate is etcd_channel.Fate.COMPACTED:
        return errors.Compacted(0)
    if fate is etcd_channel.Fate.FULL:
        return errors.StorageFull()
    return errors.InvalidRequest(f"the storage engine refuses: {error.details()}")
