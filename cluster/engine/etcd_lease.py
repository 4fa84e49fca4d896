"""Manages the etcd keys that expire: the records of request ids, and the holders of duties.

An etcd *lease* is a timer with a time to live (TTL). When a lease expires, etcd deletes the keys
attached to it. Leases have two uses here:

- Each transaction leaves a record of its request id (`etcd_calls`), which is needed for a limited
  time. Many records share one lease, which is never renewed (`RollingLease`).
- A manager wins a duty (docs/design/terms.md) by writing a key, with a lease that the winner keeps
  renewing. If the winner dies, the key disappears, and another manager can write it
  (`EtcdCampaigns`, `EtcdDuty`).

A manager must never believe that a lease is valid after etcd has expired it. So the manager starts
its own timer before it requests the lease. That timer keeps running while the machine is suspended.

Source: etcd's concurrency recipes, with one key per duty.
"""

import asyncio
import contextlib
import math
from typing import Final

import grpc.aio
import structlog

from strongroom.cluster.engine import etcd_channel
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_watch import watch
from strongroom.cluster.engine.interface import REQUEST_TTL_S, StillElected, prefix_end
from strongroom.cluster.host.system import Clock

log = structlog.get_logger()

ROLL_S = 60
"""How long `RollingLease` uses one etcd lease before it creates the next, in seconds.

When a lease expires, etcd deletes all its request ids at once. A short period keeps these deletions
small.
"""
FEW_IDS: Final = 100
IDLE_ROLL_S: Final = 600
"""How long `RollingLease` uses one etcd lease if the cluster is idle, in seconds.

The cluster counts as idle while the lease has fewer than `FEW_IDS` request ids. Each lease costs
disk writes, so an idle cluster should create few leases.
"""
MARGIN_S = 60
CALL_S = 2.0
WRITE_S: Final = 8.0
"""The timeout for creating an etcd lease, and for writing the key that wins a duty.

It is long because a majority of the members must write the change to disk.
"""
SHORTEST_TTL_S = 2
RETRY_S: Final = 0.2
RECHECK_S: Final = 5.0
"""The maximum seconds between a waiting manager's checks of whether a duty is vacant."""


class RollingLease:
    """Supplies the etcd leases through which stored request ids expire.

    Many request ids share one lease. From time to time, a new lease is created for further ids, and
    the old lease is left to expire.
    """

    def __init__(self, terms: etcd_channel.TermWatch, clock: Clock) -> None:
        self._terms = terms
        self._clock = clock
        self._lease = 0
        self._granted_s = -math.inf
        self._ids = 0
        self._granting = asyncio.Lock()

    async def current(self) -> int:
        """Return the id of the etcd lease to use for the next transaction.

        The lease will last at least another `REQUEST_TTL_S` seconds. Raises AioRpcError or NewTerm
        if a new lease is needed and cannot be created.
        """
        async with self._granting:
            now_s = self._clock.boottime_s()
            if now_s - self._granted_s >= (IDLE_ROLL_S if self._ids < FEW_IDS else ROLL_S):
                # The last id may join the lease `IDLE_ROLL_S` from now, and needs its full time
                # too.
                ttl_s = REQUEST_TTL_S + IDLE_ROLL_S + MARGIN_S
                reply = await self._terms.ask(
                    etcd_channel.LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl_s)
                )
                self._lease = reply.ID
                self._granted_s = now_s
                self._ids = 0
            self._ids += 1
            return self._lease

    def discard(self, lease: int) -> None:
        """Stop using a lease that no longer exists."""
        if lease == self._lease:
            self._granted_s = -math.inf


async def grant(channel: etcd_channel.EtcdChannel, ttl_s: int) -> int:
    """Create an etcd lease of `ttl_s` seconds and return its id. Raises AioRpcError."""
    reply = await channel.ask(
        etcd_channel.LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl_s), timeout_s=WRITE_S
    )
    return reply.ID


async def revoke(channel: etcd_channel.EtcdChannel, lease: int) -> None:
    """Revoke an etcd lease, which deletes the keys attached to it.

    A failure is only logged, because the lease expires anyway.
    """
    try:
        await channel.ask(
            etcd_channel.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease), timeout_s=CALL_S
        )
    except grpc.aio.AioRpcError as error:
        log.warning("engine.lease_left", code=error.code().name)


class EtcdDuty:
    """A duty that this process has won.

    The duty's etcd lease is renewed in the background. If renewals fail until the lease could have
    expired, the duty counts as lost.
    """

    def __init__(
        self,
        channel: etcd_channel.EtcdChannel,
        clock: Clock,
        guard: StillElected,
        lease: int,
        ttl_s: int,
        sent_s: float,
    ) -> None:
        self._channel = channel
        self._clock = clock
        self.guard = guard
        """A transaction condition that is true only while this process holds the duty."""
        self._lease = lease
        self._ttl_s = ttl_s
        self._until_s = sent_s + ttl_s
        """The earliest time at which the duty's etcd lease can expire, in seconds since boot."""
        self._ended = asyncio.Event()
        self._keeping = asyncio.create_task(self._keep_lease_alive(), name="etcd-duty")

    def confirm(self, revision: int) -> None:
        """Record the `revision` at which this process wrote the duty's key, and so won the duty.

        The condition in `guard` then holds for as long as the key is unchanged.
        """
        self.guard = StillElected(self.guard.key, revision)

    @property
    def is_over(self) -> bool:
        """Whether the duty was lost or resigned."""
        return self._ended.is_set()

    async def lost(self) -> None:
        """Wait until this process has lost the duty, or might have lost it."""
        await self._ended.wait()

    async def resign(self) -> None:
        """Give up the duty at once."""
        self.stop()
        await revoke(self._channel, self._lease)

    def stop(self) -> None:
        """Stop renewing the duty's etcd lease. The duty becomes vacant when the lease expires."""
        self._keeping.cancel()
        self._ended.set()

    async def _keep_lease_alive(self) -> None:
        """Renew the duty's etcd lease three times per TTL, until the lease may have expired."""
        try:
            # The time that the grant took is part of the first third.
            pause_s = max(0.0, self._until_s - self._clock.boottime_s() - self._ttl_s * 2 / 3)
            while (left_s := self._until_s - self._clock.boottime_s()) > 0:
                await asyncio.sleep(min(pause_s, left_s))
                sent_s = self._clock.boottime_s()
                ttl_s = await self._renew_lease()
                if ttl_s == 0:
                    break
                if ttl_s is None:
                    # No reply: try again soon, while the lease still lasts.
                    pause_s = self._ttl_s / 20
                else:
                    pause_s = self._ttl_s / 3
                    self._until_s = sent_s + ttl_s
            log.warning("engine.duty_lost", name=self.guard.key.decode())
        finally:
            self._ended.set()

    async def _renew_lease(self) -> int | None:
        """Renew the duty's etcd lease, and return its new TTL in seconds.

        Returns 0 if the lease no longer exists, and None if etcd does not reply.
        """
        left_s = max(self._until_s - self._clock.boottime_s(), 0.01)
        call = self._channel.stream(etcd_channel.LEASE_KEEP, needs_leader=True)
        try:
            async with asyncio.timeout(min(left_s, CALL_S)):
                await call.write(pb.LeaseKeepAliveRequest(ID=self._lease))
                reply = await call.read()
        except TimeoutError, grpc.aio.AioRpcError, asyncio.InvalidStateError:
            return None
        finally:
            with contextlib.suppress(asyncio.InvalidStateError):
                call.cancel()
        return reply.TTL if isinstance(reply, pb.LeaseKeepAliveResponse) else None


class EtcdCampaigns:
    """Takes part in the elections for duties, and tracks the duties that this process has won."""

    def __init__(self, channel: etcd_channel.EtcdChannel, clock: Clock) -> None:
        self._channel = channel
        self._clock = clock
        self._duties: set[EtcdDuty] = set()

    @staticmethod
    def build_listing() -> pb.RangeRequest:
        """Return the request that lists the holders of all duties."""
        return pb.RangeRequest(
            key=etcd_channel.CAMPAIGN, range_end=prefix_end(etcd_channel.CAMPAIGN)
        )

    async def campaign(
        self, name: bytes, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> EtcdDuty:
        """Run for election to the duty called `name`, and wait until this process wins.

        `holder` identifies this process, and `ttl_s` is the TTL of the duty's etcd lease. If
        `take_over` is true, the current holder is replaced at once. Failed requests to etcd are
        retried.
        """
        ttl = max(math.ceil(ttl_s), SHORTEST_TTL_S)
        while True:
            self._channel.check_open()
            try:
                duty = await self._try_to_win(name, holder, ttl, take_over=take_over)
                if duty is not None:
                    self._duties = {won for won in self._duties if not won.is_over} | {duty}
                    return duty
                await self._wait_for_vacancy(name)
            except grpc.aio.AioRpcError:
                await asyncio.sleep(RETRY_S)

    async def _try_to_win(
        self, name: bytes, holder: str, ttl_s: int, *, take_over: bool
    ) -> EtcdDuty | None:
        """Try once to win a duty. Return the duty, or None if another process holds it.

        See `campaign` for the parameters. A failed attempt revokes its etcd lease.
        """
        read = pb.RangeRequest(key=etcd_channel.CAMPAIGN + name)
        holders = (await self._channel.ask(etcd_channel.RANGE, read, timeout_s=CALL_S)).kvs
        if holders and not take_over:
            return None
        seen = holders[0].mod_revision if holders else 0
        sent_s = self._clock.boottime_s()
        lease = await grant(self._channel, ttl_s)
        # Renewals begin now: on slow disks the lease could end before the key is written.
        duty = EtcdDuty(self._channel, self._clock, StillElected(name, 0), lease, ttl_s, sent_s)
        revision = None
        try:
            revision = await self._write_duty_key(name, holder, lease, seen)
        finally:
            if revision is None:
                await duty.resign()
        if revision is None:
            return None
        duty.confirm(revision)
        return duty

    async def _write_duty_key(self, name: bytes, holder: str, lease: int, seen: int) -> int | None:
        """Take the duty called `name` by writing its etcd key, and return the write's revision.

        `seen` is the key's revision when it was last read, or 0 if the key was absent. The write
        succeeds only if the key is still unchanged; otherwise the result is None. So a request that
        was delayed cannot overwrite a newer winner.
        """
        key = etcd_channel.CAMPAIGN + name
        put = pb.PutRequest(key=key, value=holder.encode(), lease=lease)
        unchanged = pb.Compare(
            key=key, target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=seen
        )
        request = pb.TxnRequest(
            compare=[unchanged],
            success=[pb.RequestOp(request_put=put)],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))],
        )
        reply = await self._channel.ask(etcd_channel.TXN, request, timeout_s=WRITE_S)
        if reply.succeeded:
            return reply.header.revision
        # The key's lease identifies the holder. If it is ours, an earlier copy of this request has
        # won, and its reply was lost.
        holders = reply.responses[0].response_range.kvs
        return holders[0].mod_revision if holders and holders[0].lease == lease else None

    async def _wait_for_vacancy(self, name: bytes) -> None:
        """Wait until the duty's key has changed or is absent, at most for `RECHECK_S`."""
        read = pb.RangeRequest(key=etcd_channel.CAMPAIGN + name)
        reply = await self._channel.ask(etcd_channel.RANGE, read, timeout_s=CALL_S)
        if not reply.kvs:
            return
        changes = watch(self._channel, etcd_channel.CAMPAIGN + name, reply.header.revision + 1)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RECHECK_S), contextlib.aclosing(changes):
                await anext(changes)

    def close(self) -> None:
        """Stop renewing the leases of all duties."""
        for duty in self._duties:
            duty.stop()
