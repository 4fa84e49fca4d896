"""The replicated storage engine: `interface.Engine`, implemented by requests to etcd.

A store on one machine is lost with that machine. So each manager runs one member of an etcd cluster
(`etcd_member`), and talks only to that member, over a unix socket. The member forwards a write to
the elected leader, and replies once a majority has the write on disk. Raft runs entirely inside
etcd. Without a majority no reply comes, and `transact` returns `OutcomeUnknown`. `etcd_calls`
implements the retries and the timeout.

Much of this module speeds up long listings. For every request, etcd counts all keys in the
requested range, even if only one page is returned. If each page's range extended to the last key,
listing 150,000 records would take two minutes of CPU time. So `RangeEstimator` chooses a range that
should contain about one page. It judges by the spacing of the keys read so far. A bad estimate only
costs time: each key is still returned once and in order.

Sources: etcd's API guarantees, ADR 0002.
"""

from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final, Self

import grpc.aio

from strongroom.cluster.engine import etcd_calls, etcd_channel, interface
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_lease import EtcdCampaigns
from strongroom.cluster.engine.etcd_membership import EtcdMembership, engine_members
from strongroom.cluster.engine.etcd_watch import watch
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import Compacted, InvalidRequest, Unavailable

GIVE_UP_S: Final = 10.0
"""How long a write without a reply is retried before its outcome is reported as unknown."""
STATUS_S: Final = 2.0
MAINTENANCE_S: Final = 120.0
CHUNK_ENTRIES: Final = 100
"""The number of keys to request from etcd at first, when reading a page of entries.

Later requests can ask for more keys, once the size of the values is known.
"""
CHUNK_GROWTH: Final = 10
CHUNK_BYTES: Final = 4 << 20
"""The size limit for one page of a listing, in bytes.

Once the values read add up to this size, the page ends, even if more keys were requested.
"""
CHEAP_COUNT: Final = 10_000
"""The number of keys that etcd can count quickly.

For every request, etcd counts all keys in the requested range. A listing with more keys than this
is therefore split into smaller ranges.
"""
_WIDTH: Final = 8
"""How many bytes of an etcd key, after its prefix, `RangeEstimator` reads as an integer.

These integers show how far apart two keys are.
"""
_SPACE: Final = 1 << 8 * _WIDTH
_FASTER: Final = 4
"""The factor by which `RangeEstimator` widens the next range if a range had no keys.

A listing then skips empty regions faster.
"""


class EtcdEngine:
    """A storage `Engine` that talks to one member of an etcd cluster. Create it with `connect`.

    Use the attribute `membership` to add and remove members. Each member has its own database file,
    so `recover_space` must be called on every manager whose database is full.
    """

    def __init__(
        self,
        channel: etcd_channel.EtcdChannel,
        clock: Clock,
        entropy: Entropy,
        *,
        quota_bytes: int,
        give_up_s: float,
    ) -> None:
        self._channel = channel
        self._quota_bytes = quota_bytes
        self._calls = etcd_calls.EtcdCalls(channel, clock, entropy, give_up_s=give_up_s)
        self._campaigns = EtcdCampaigns(channel, clock)
        self._ranges = RangeEstimator()
        self.membership = EtcdMembership(channel)

    @classmethod
    async def connect(
        cls,
        socket_path: Path,
        clock: Clock,
        entropy: Entropy,
        *,
        quota_bytes: int = 1 << 30,
        give_up_s: float = GIVE_UP_S,
    ) -> Self:
        """Return an engine that uses the etcd member at `socket_path`, which need not run yet.

        A write that gets no reply for `give_up_s` seconds returns OutcomeUnknown. `quota_bytes` is
        only displayed by `status`; etcd enforces the quota that it was started with.
        """
        channel = etcd_channel.EtcdChannel(socket_path)
        return cls(channel, clock, entropy, quota_bytes=quota_bytes, give_up_s=give_up_s)

    async def transact(
        self,
        request_id: bytes,
        compares: Sequence[interface.Compare],
        operations: Sequence[interface.Operation],
    ) -> interface.Outcome:
        """Apply all `operations` atomically if all `compares` are true. See `Engine.transact`.

        Returns Committed once a majority has the write on disk, CompareFailed if nothing was
        applied, and OutcomeUnknown if etcd did not reply in time, as when there is no majority.
        """
        interface.check_transaction(request_id, compares, operations)

        # A function, because the lease that will expire the request id may differ between attempts.
        def build_request(lease: int) -> pb.TxnRequest:
            return etcd_calls.build_transaction(request_id, compares, operations, lease)

        reply = await self._calls.send_until_reply(request_id, build_request)
        outcome = (
            etcd_calls.outcome_of_transaction(reply) if isinstance(reply, pb.TxnResponse) else reply
        )
        if isinstance(outcome, etcd_calls.Refused):
            # etcd says only that some compare failed. The caller needs to know which.
            try:
                return await self._calls.fetch_compared(compares, outcome.revision)
            except Compacted:  # `recover_space` came in between; the caller sends again
                return interface.CompareFailed(())
        # A cancelled request id applies nothing, and no compare is to blame.
        return interface.CompareFailed(()) if isinstance(outcome, interface.Cancelled) else outcome

    async def cancel(
        self, request_id: bytes
    ) -> interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        """Prevent a transaction from committing, unless it already has. See `Engine.cancel`."""
        interface.check_request_id(request_id)
        reply = await self._calls.send_until_reply(
            request_id, lambda lease: etcd_calls.build_cancellation(request_id, lease)
        )
        return (
            etcd_calls.outcome_of_cancellation(reply)
            if isinstance(reply, pb.TxnResponse)
            else reply
        )

    async def read(self, key: bytes, *, linearizable: bool = True) -> interface.Entry | None:
        """Return the entry stored under `key`, or None. See `Engine.read`."""
        interface.check_key(key)
        reply = await self._calls.range(
            pb.RangeRequest(key=etcd_channel.DATA + key, serializable=not linearizable)
        )
        return etcd_channel.entry_of(reply.kvs[0]) if reply.kvs else None

    async def list_page(
        self,
        prefix: bytes,
        *,
        after: bytes | None = None,
        at_revision: int | None = None,
        limit: int = interface.PAGE_SIZE,
        linearizable: bool = True,
    ) -> interface.Page:
        """Return one page of the entries whose keys start with `prefix`. See `Engine.list_page`.

        The page has fewer than `limit` entries if the values are large.
        """
        stored_prefix = etcd_channel.DATA + prefix
        # A key with a zero byte appended is the very next possible key.
        start = etcd_channel.DATA + (prefix if after is None else max(prefix, after + b"\0"))
        revision, more, size, chunk = at_revision or 0, True, 0, CHUNK_ENTRIES
        entries: list[interface.Entry] = []
        while more and len(entries) < limit and size < CHUNK_BYTES:
            wanted = min(limit - len(entries), chunk)
            end = self._ranges.end(stored_prefix, start, wanted)
            request = pb.RangeRequest(
                key=start,
                range_end=end or interface.prefix_end(stored_prefix),
                limit=wanted,
                revision=revision,
                # All members agree on past revisions, so the local one can respond by itself.
                serializable=revision > 0 or not linearizable,
            )
            try:
                reply = await self._fetch_range(request)
            except Compacted:
                raise Compacted(revision + 1) from None
            returned = len(reply.kvs)
            last = reply.kvs[-1].key if reply.more else None
            self._ranges.learn(stored_prefix, start, end, last, returned, reply.count)
            # The first reply fixes the revision for all further requests. If the range ended at an
            # estimate, there may be more keys behind it.
            revision, more = revision or reply.header.revision, reply.more or end is not None
            new_entries = [etcd_channel.entry_of(kv) for kv in reply.kvs]
            entries += new_entries
            size += sum(len(entry.value) for entry in new_entries)
            if last is not None:
                start = last + b"\0"
            elif end is not None:
                start = end
            # Small values allow few requests with many keys each. Later values may be larger, so
            # the size of a request grows by a limited factor.
            room = (CHUNK_BYTES - size) * len(entries) // (size + 1)
            chunk = max(CHUNK_ENTRIES, min(room, chunk * CHUNK_GROWTH))
        return interface.Page(tuple(entries), revision, more)

    async def _fetch_range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        """Read a range of keys from etcd.

        A local read fails if the local member has not reached the requested revision yet. It is
        then repeated as a linearizable read, which lets the member catch up but needs a majority.
        """
        try:
            return await self._calls.range(request)
        except InvalidRequest:
            if not (request.serializable and request.revision):
                raise
            request.serializable = False
            return await self._calls.range(request)

    def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[interface.WatchBatch]:
        """Yield the changes to keys that start with `prefix`. See `Engine.watch`."""
        if from_revision < 1:
            raise InvalidRequest("a watch starts at revision 1 or later")
        return watch(self._channel, etcd_channel.DATA + prefix, from_revision)

    async def barrier(self) -> int:
        """Return a revision that includes every acknowledged write. See `Engine.barrier`."""
        # Any linearizable read serves, even of a key that does not exist: only the revision in its
        # reply matters.
        reply = await self._calls.range(pb.RangeRequest(key=etcd_channel.DATA, keys_only=True))
        return reply.header.revision

    async def campaign(
        self, name: str, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> interface.Leadership:
        """Run for election to a duty, and wait until elected. See `Engine.campaign`.

        `name` identifies the duty, and `holder` identifies the candidate.
        """
        interface.check_key(name.encode())
        return await self._campaigns.campaign(name.encode(), holder, ttl_s, take_over=take_over)

    async def holders(self) -> dict[str, str]:
        """Return the current holder of each duty, by duty name. See `Engine.holders`."""
        reply = await self._calls.range(self._campaigns.build_listing())
        return {kv.key[1:].decode(): kv.value.decode() for kv in reply.kvs}

    async def compact(self, revision: int) -> None:
        """Discard the history before `revision`. See `Engine.compact`."""
        if revision > await self.barrier():
            raise InvalidRequest("cannot compact at a future revision")
        if revision <= 1:
            return
        # etcd also drops the removals at the given revision, so one more revision stays.
        request = pb.CompactionRequest(revision=revision - 1)
        try:
            await self._calls.retry(
                lambda: self._channel.ask(etcd_channel.COMPACT, request, timeout_s=STATUS_S)
            )
        except Compacted:  # that history is gone already
            return

    async def recover_space(self) -> None:
        """Compact and defragment etcd's database. See `Engine.recover_space`.

        The local member stalls for about a second.
        """
        head = await self.barrier()
        compaction = pb.CompactionRequest(revision=head, physical=True)
        try:
            await self._channel.ask(etcd_channel.COMPACT, compaction, timeout_s=MAINTENANCE_S)
        except grpc.aio.AioRpcError as error:
            if etcd_channel.fate_of(error) is not etcd_channel.Fate.COMPACTED:
                raise Unavailable("history could not be compacted; retry") from None
        try:
            await self._channel.ask(
                etcd_channel.DEFRAGMENT, pb.DefragmentRequest(), timeout_s=MAINTENANCE_S
            )
            await self._clear_space_alarm()
        except grpc.aio.AioRpcError as error:
            raise Unavailable(f"space could not be freed ({error.code().name}); retry") from None

    async def _clear_space_alarm(self) -> None:
        """Clear the local member's NOSPACE alarm. While such an alarm is set, etcd refuses writes.

        The alarms of other members are left alone, because those members must free their own space
        first.
        """
        status = await self._channel.ask(
            etcd_channel.STATUS, pb.StatusRequest(), timeout_s=STATUS_S
        )
        request = pb.AlarmRequest(
            action=pb.AlarmRequest.DEACTIVATE,
            memberID=status.header.member_id,
            alarm=pb.NOSPACE,
        )
        await self._channel.ask(etcd_channel.ALARM, request, timeout_s=MAINTENANCE_S)

    async def status(self) -> interface.EngineStatus:
        """Return etcd's version, members, leader, size and alarms. See `Engine.status`."""
        try:
            state = await self._channel.ask(
                etcd_channel.STATUS, pb.StatusRequest(), timeout_s=STATUS_S
            )
            listing = pb.MemberListRequest()
            reply = await self._channel.ask(etcd_channel.MEMBER_LIST, listing, timeout_s=STATUS_S)
        except grpc.aio.AioRpcError:
            raise Unavailable("the storage engine does not answer; see the manager's log") from None
        names = {member.ID: member.name for member in reply.members}
        return interface.EngineStatus(
            kind="etcd",
            version=state.version,
            members=engine_members(reply.members),
            leader=names.get(state.leader, ""),
            revision=state.header.revision,
            size_bytes=state.dbSize,
            quota_bytes=self._quota_bytes,
            # `errors` also reports a missing leader, which `leader` shows already.
            alarms=tuple(text.strip() for text in state.errors if "alarm:" in text),
            cluster_id=format(state.header.cluster_id, "x"),
        )

    async def close(self) -> None:
        """Close the connection to etcd. This process's duties end when their leases expire."""
        self._campaigns.close()
        self._calls.close()
        await self._channel.close()


class RangeEstimator:
    """Estimates where a range of etcd keys must end to contain a given number of keys.

    The store's keys are hashes, so keys with the same prefix are evenly distributed. The estimator
    treats the keys as numbers, and learns their mean spacing from etcd's replies.
    """

    def __init__(self) -> None:
        self._gaps: dict[bytes, int] = {}
        """The mean numeric distance between adjacent etcd keys, for each prefix with many keys."""

    def end(self, prefix: bytes, start: bytes, wanted: int) -> bytes | None:
        """Return the end of a key range that begins at `start` and has about `wanted` keys.

        Returns None if the range should include all remaining keys that begin with `prefix`.
        """
        gap = self._gaps.get(prefix)
        if gap is None or not start.startswith(prefix):
            return None
        at = _position_of(prefix, start) + gap * wanted
        return None if at >= _SPACE else prefix + at.to_bytes(_WIDTH)

    def learn(
        self,
        prefix: bytes,
        start: bytes,
        end: bytes | None,
        last: bytes | None,
        found: int,
        count: int,
    ) -> None:
        """Update the estimated spacing of keys after reading the range from `start` to `end`.

        etcd may have returned only the beginning of the range. `last` is then the last key
        returned; otherwise it is None. `found` is the number of keys returned, and `count` is the
        number in the whole range.
        """
        if end is None and count <= CHEAP_COUNT:
            self._gaps.pop(prefix, None)
            return
        if not found:
            self._gaps[prefix] = self._gaps.get(prefix, 1) * _FASTER
            return
        until = _SPACE if end is None else _position_of(prefix, end)
        reached = until if last is None else _position_of(prefix, last)
        self._gaps[prefix] = max(1, (reached - _position_of(prefix, start)) // found)


def _position_of(prefix: bytes, key: bytes) -> int:
    """Return the first eight bytes of `key` after `prefix`, as a big-endian integer."""
    return int.from_bytes(key[len(prefix) : len(prefix) + _WIDTH].ljust(_WIDTH, b"\0"))
