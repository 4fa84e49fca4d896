"""Leases: a rolling one for request ids, and one for each duty, from its election to its end.

Ages are counted from before the request is sent, on the clock that includes sleep, so a lease is
never assumed to last longer than the member keeps it.

A duty is a key that lives as long as its holder's lease. The key's lease identifies the holder, so
a repeated attempt finds out that an earlier one, whose reply was lost, had won. Source: etcd's
concurrency recipes, with one key per duty.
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
"""How long a lease accepts new request ids; a short time limits how many expire at once."""
FEW_IDS: Final = 100
IDLE_ROLL_S: Final = 600
"""The same while it has fewer than `FEW_IDS`. Granting a lease and its expiry are writes too, and
the expiry makes the next barrier write: a lease a minute would keep an idle cluster writing."""
MARGIN_S = 60
CALL_S = 2.0
WRITE_S: Final = 8.0
"""The time limit of a campaign's writes, which wait for the disks of a majority."""
SHORTEST_TTL_S = 2
RETRY_S: Final = 0.2
RECHECK_S: Final = 5.0
"""How long to wait for the watch before reading the key again."""


class RollingLease:
    """The lease for the latest request ids; it is never renewed, so it expires."""

    def __init__(self, terms: etcd_channel.TermWatch, clock: Clock) -> None:
        self._terms = terms
        self._clock = clock
        self._lease = 0
        self._granted_s = -math.inf
        self._ids = 0
        self._granting = asyncio.Lock()

    async def current(self) -> int:
        """Return a lease that lasts at least `REQUEST_TTL_S`. Raises AioRpcError, NewTerm."""
        async with self._granting:
            now_s = self._clock.boottime_s()
            if now_s - self._granted_s >= (IDLE_ROLL_S if self._ids < FEW_IDS else ROLL_S):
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
    """Return a new lease's id. Raises AioRpcError."""
    reply = await channel.ask(
        etcd_channel.LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl_s), timeout_s=WRITE_S
    )
    return reply.ID


async def revoke(channel: etcd_channel.EtcdChannel, lease: int) -> None:
    """Revoke a lease, which deletes its keys; if that fails, it expires later."""
    try:
        await channel.ask(
            etcd_channel.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease), timeout_s=CALL_S
        )
    except grpc.aio.AioRpcError as error:
        log.warning("engine.lease_left", code=error.code().name)


class EtcdDuty:
    """A duty that was won: it counts as lost at the latest when its lease may have expired."""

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
        """The compare that fails once the duty is lost."""
        self._lease = lease
        self._ttl_s = ttl_s
        self._until_s = sent_s + ttl_s
        self._ended = asyncio.Event()
        self._keeping = asyncio.create_task(self._keep(), name="etcd-duty")

    def confirm(self, revision: int) -> None:
        """Record the revision at which the duty's key was written."""
        self.guard = StillElected(self.guard.key, revision)

    @property
    def is_over(self) -> bool:
        """Whether the duty was lost or resigned."""
        return self._ended.is_set()

    async def lost(self) -> None:
        """Wait until the duty is or may be lost."""
        await self._ended.wait()

    async def resign(self) -> None:
        """Give up the duty at once."""
        self.stop()
        await revoke(self._channel, self._lease)

    def stop(self) -> None:
        """Stop renewing the lease; the duty ends when it expires."""
        self._keeping.cancel()
        self._ended.set()

    async def _keep(self) -> None:
        """Renew the lease three times per TTL, until it is gone or a renewal is too late."""
        try:
            # The time that the grant took is part of the first third.
            pause_s = max(0.0, self._until_s - self._clock.boottime_s() - self._ttl_s * 2 / 3)
            while (left_s := self._until_s - self._clock.boottime_s()) > 0:
                await asyncio.sleep(min(pause_s, left_s))
                sent_s = self._clock.boottime_s()
                ttl_s = await self._renew()
                if ttl_s == 0:
                    break
                if ttl_s is None:
                    pause_s = self._ttl_s / 20
                else:
                    pause_s = self._ttl_s / 3
                    self._until_s = sent_s + ttl_s
            log.warning("engine.duty_lost", name=self.guard.key.decode())
        finally:
            self._ended.set()

    async def _renew(self) -> int | None:
        """Return the lease's new TTL, 0 if it no longer exists, None without an answer."""
        left_s = max(self._until_s - self._clock.boottime_s(), 0.01)
        call = self._channel.stream(etcd_channel.LEASE_KEEP, needs_leader=True)
        try:
            async with asyncio.timeout(min(left_s, CALL_S)):
                await call.write(pb.LeaseKeepAliveRequest(ID=self._lease))
                reply = await call.read()
        except (TimeoutError, grpc.aio.AioRpcError, asyncio.InvalidStateError):
            return None
        finally:
            with contextlib.suppress(asyncio.InvalidStateError):
                call.cancel()
        return reply.TTL if isinstance(reply, pb.LeaseKeepAliveResponse) else None


class EtcdCampaigns:
    """The duties this process holds or waits for."""

    def __init__(self, channel: etcd_channel.EtcdChannel, clock: Clock) -> None:
        self._channel = channel
        self._clock = clock
        self._duties: set[EtcdDuty] = set()

    @staticmethod
    def listing() -> pb.RangeRequest:
        """Return the request for all holders."""
        return pb.RangeRequest(
            key=etcd_channel.CAMPAIGN, range_end=prefix_end(etcd_channel.CAMPAIGN)
        )

    async def campaign(
        self, name: bytes, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> EtcdDuty:
        """Wait until this process holds the duty; retries after engine errors."""
        ttl = max(math.ceil(ttl_s), SHORTEST_TTL_S)
        while True:
            self._channel.check_open()
            try:
                duty = await self._try(name, holder, ttl, take_over=take_over)
                if duty is not None:
                    self._duties = {won for won in self._duties if not won.is_over} | {duty}
                    return duty
                await self._vacancy(name)
            except grpc.aio.AioRpcError:
                await asyncio.sleep(RETRY_S)

    async def _try(
        self, name: bytes, holder: str, ttl_s: int, *, take_over: bool
    ) -> EtcdDuty | None:
        """Try once to take the duty; the new lease is revoked unless that succeeds."""
        look = pb.RangeRequest(key=etcd_channel.CAMPAIGN + name)
        holding = (await self._channel.ask(etcd_channel.RANGE, look, timeout_s=CALL_S)).kvs
        if holding and not take_over:
            return None
        seen = holding[0].mod_revision if holding else 0
        sent_s = self._clock.boottime_s()
        lease = await grant(self._channel, ttl_s)
        # Renewals begin now: on slow disks the lease could end before the key is written.
        duty = EtcdDuty(self._channel, self._clock, StillElected(name, 0), lease, ttl_s, sent_s)
        revision = None
        try:
            revision = await self._take(name, holder, lease, seen)
        finally:
            if revision is None:
                await duty.resign()
        if revision is None:
            return None
        duty.confirm(revision)
        return duty

    async def _take(self, name: bytes, holder: str, lease: int, seen: int) -> int | None:
        """Return the revision at which this process took the duty; None if its key has changed.

        `seen` is the key's revision, or 0 if it was absent. Comparing it also keeps the delayed
        request of an earlier attempt from replacing a later one.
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
        holding = reply.responses[0].response_range.kvs
        return holding[0].mod_revision if holding and holding[0].lease == lease else None

    async def _vacancy(self, name: bytes) -> None:
        """Wait until the holder may be gone."""
        look = pb.RangeRequest(key=etcd_channel.CAMPAIGN + name)
        reply = await self._channel.ask(etcd_channel.RANGE, look, timeout_s=CALL_S)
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
