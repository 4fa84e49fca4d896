"""A fake etcd without Raft: one store in memory, and a `SharedEngine` on it for each manager.

A member without a majority sees the store as of its disconnection. Its other calls wait as long as
those of `EtcdEngine` do, and its leadership leases expire. There is no storage quota and no Raft
election.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, replace

from strongroom.cluster.engine import interface as api
from strongroom.cluster.engine.etcd import GIVE_UP_S
from strongroom.cluster.engine.etcd_calls import READ_GIVE_UP_S
from strongroom.cluster.engine.etcd_lease import CALL_S
from strongroom.cluster.protocol.errors import Compacted, InvalidRequest, NoQuorum, Unavailable

VERSION = "3.5.21"
ROUND_TRIP_S = 0.002


class SharedStore:
    """The replicated state of the fake etcd cluster, which all its members share."""

    def __init__(self) -> None:
        self.history: list[tuple[api.Change, ...]] = [(), ()]
        """The changes of each commit, indexed by revision."""
        self.committed_at_s = [0.0, 0.0]
        self.compacted = 0
        self.sync_s = 0.0
        """How long each write waits for the disks."""
        self.entries: dict[bytes, api.Entry] = {}
        self.requests: dict[bytes, api.Committed | api.Cancelled] = {}
        self.duties: dict[bytes, api.Entry] = {}
        self.members: dict[str, api.EngineMember] = {}
        self.engines: dict[str, SharedEngine] = {}
        """The running members' engines, by peer address."""
        self._changed = asyncio.Event()

    @property
    def revision(self) -> int:
        return len(self.history) - 1

    def start(self, name: str, address: str) -> SharedEngine:
        """Start a fake etcd member: the cluster's founder, or a member that was already added."""
        if not self.members:
            self.members[address] = api.EngineMember(1, name, address, is_learner=False)
        self.members[address] = replace(self.members[address], name=name)
        self.engines[address] = SharedEngine(self, address)
        self.wake()
        return self.engines[address]

    def majority(self) -> list[str]:
        """Return the addresses of the members that reach a majority of the voters."""
        up = [a for a in self.members if a in self.engines and not self.engines[a].is_cut_off]
        votes = [a in up for a, member in self.members.items() if not member.is_learner]
        return up if 2 * sum(votes) > len(votes) else []

    def commit(self, operations: Sequence[api.Operation] = ()) -> int:
        revision = self.revision + 1
        changes = []
        for operation in operations:
            old = self.entries.pop(operation.key, None)
            if isinstance(operation, api.Put):
                created = old.create_revision if old else revision
                self.entries[operation.key] = api.Entry(
                    operation.key, operation.value, created, revision
                )
                changes.append(api.Change(self.entries[operation.key], deleted=False))
            elif old:
                changes.append(api.Change(api.Entry(operation.key, b"", 0, revision), deleted=True))
        self.history.append(tuple(changes))
        self.committed_at_s.append(asyncio.get_running_loop().time())
        self.wake()
        return revision

    def state_at(self, revision: int) -> dict[bytes, api.Entry]:
        if revision == self.revision:
            return self.entries
        last = {c.entry.key: c for changes in self.history[: revision + 1] for c in changes}
        return {key: change.entry for key, change in last.items() if not change.deleted}

    def end_duty(self, guard: api.StillElected) -> None:
        if api.holds(guard, self.duties.get(guard.key)):
            del self.duties[guard.key]
            self.commit()

    def wake(self) -> None:
        for address in self.majority():
            self.engines[address].seen = self.revision
        self._changed.set()
        self._changed = asyncio.Event()

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()


class SharedEngine:
    """One manager's member of the fake etcd cluster; it implements `Engine`."""

    def __init__(self, store: SharedStore, address: str) -> None:
        self.store = store
        self.membership = _Membership(self)
        self.is_cut_off = False
        self.lag_s = 0.0
        """The delay in seconds with which this member's watches deliver a change."""
        self.late_writes: list[float] = []
        """Delays for the next conditional writes: each times out, but applies after its delay."""
        self.seen = 1
        self._address = address
        self._duties: list[_Duty] = []

    def switch(self, *, cut_off: bool) -> None:
        """Disconnect this member from the others, or reconnect it."""
        self.is_cut_off = cut_off
        self.store.wake()

    async def reach_majority(self, within_s: float | None = READ_GIVE_UP_S) -> None:
        await asyncio.sleep(ROUND_TRIP_S)
        if self.store.engines.get(self._address) is not self:
            raise Unavailable("the storage engine is closed")
        try:
            async with asyncio.timeout(within_s):
                await self.store.until(lambda: self._address in self.store.majority())
        except TimeoutError:
            raise NoQuorum from None

    async def transact(
        self,
        request_id: bytes,
        compares: Sequence[api.Compare],
        operations: Sequence[api.Operation],
    ) -> api.Outcome:
        api.check_transaction(request_id, compares, operations)
        if self.late_writes and compares and self._address in self.store.majority():
            loop = asyncio.get_running_loop()
            loop.call_later(self.late_writes.pop(0), self._apply, request_id, compares, operations)
            await asyncio.sleep(GIVE_UP_S)
            return api.OutcomeUnknown("timed out")
        if self.store.sync_s:
            await asyncio.sleep(self.store.sync_s)
        try:
            await self.reach_majority(GIVE_UP_S)
        except NoQuorum:
            return api.OutcomeUnknown("no leader")
        return self._apply(request_id, compares, operations)

    def _apply(
        self,
        request_id: bytes,
        compares: Sequence[api.Compare],
        operations: Sequence[api.Operation],
    ) -> api.Outcome:
        store = self.store
        if (known := store.requests.get(request_id)) is not None:
            return known if isinstance(known, api.Committed) else api.CompareFailed(())
        found = tuple(
            (store.duties if isinstance(check, api.StillElected) else store.entries).get(check.key)
            for check in compares
        )
        if not all(map(api.holds, compares, found, strict=True)):
            return api.CompareFailed(found)
        done = store.requests[request_id] = api.Committed(store.commit(operations))
        return done

    async def cancel(self, request_id: bytes) -> api.Committed | api.Cancelled | api.OutcomeUnknown:
        api.check_request_id(request_id)
        try:
            await self.reach_majority(GIVE_UP_S)
        except NoQuorum:
            return api.OutcomeUnknown("no leader")
        return self.store.requests.setdefault(request_id, api.Cancelled())

    async def read(self, key: bytes, *, linearizable: bool = True) -> api.Entry | None:
        api.check_key(key)
        if linearizable:
            await self.reach_majority()
        return self.store.state_at(self.seen).get(key)

    async def list_page(
        self,
        prefix: bytes,
        *,
        after: bytes | None = None,
        at_revision: int | None = None,
        limit: int = api.PAGE_SIZE,
        linearizable: bool = True,
    ) -> api.Page:
        if at_revision > self.seen if at_revision else linearizable:
            await self.reach_majority()
        revision = at_revision or self.seen
        if revision > self.seen:
            raise InvalidRequest("cannot list at a future revision")
        if revision < self.store.compacted:
            raise Compacted(self.store.compacted)
        state = self.store.state_at(revision)
        keys = sorted(key for key in state if key.startswith(prefix) and key > (after or b""))
        return api.Page(tuple(state[key] for key in keys[:limit]), revision, len(keys) > limit)

    async def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[api.WatchBatch]:
        revision = from_revision

        def has_arrived() -> bool:
            return revision <= self.seen

        while True:
            await self.store.until(has_arrived)
            if self.lag_s:
                due_s = self.store.committed_at_s[revision] + self.lag_s
                await asyncio.sleep(due_s - asyncio.get_running_loop().time())
            if revision < self.store.compacted:
                raise Compacted(self.store.compacted)
            changes = self.store.history[revision]
            if wanted := tuple(change for change in changes if change.entry.key.startswith(prefix)):
                yield api.WatchBatch(revision, wanted)
            revision += 1

    async def barrier(self) -> int:
        await self.reach_majority()
        return self.seen

    async def campaign(
        self, name: str, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> api.Leadership:
        key, store = name.encode(), self.store
        await self.reach_majority(None)
        await store.until(
            lambda: (take_over or key not in store.duties) and self._address in store.majority()
        )
        revision = store.commit()
        store.duties[key] = api.Entry(key, holder.encode(), revision, revision)
        self._duties.append(_Duty(self, api.StillElected(key, revision), ttl_s))
        return self._duties[-1]

    async def holders(self) -> dict[str, str]:
        await self.reach_majority()
        return {key.decode(): entry.value.decode() for key, entry in self.store.duties.items()}

    async def compact(self, revision: int) -> None:
        if revision > await self.barrier():
            raise InvalidRequest("cannot compact at a future revision")
        self.store.compacted = max(self.store.compacted, revision)

    async def recover_space(self) -> None:
        await self.compact(await self.barrier())

    async def status(self) -> api.EngineStatus:
        majority = self.store.majority()
        leader = self.store.members[majority[0]].name if self._address in majority else ""
        members = await self.membership.members()
        return api.EngineStatus("etcd", VERSION, members, leader, self.seen, 1, 1 << 30, (), "1")

    async def close(self) -> None:
        for duty in self._duties:
            duty.stop()
        self.store.engines.pop(self._address, None)
        self.store.wake()


class _Duty:
    """A leadership lease that is renewed three times per TTL, like `EtcdDuty`."""

    def __init__(self, engine: SharedEngine, guard: api.StillElected, ttl_s: float) -> None:
        self.guard = guard
        self._engine = engine
        self._ended = asyncio.Event()
        self._expiry = asyncio.get_running_loop().call_later(ttl_s, self._expire)
        self._keeping = asyncio.create_task(self._keep_renewing(ttl_s))

    async def _keep_renewing(self, ttl_s: float) -> None:
        while True:
            await asyncio.sleep(ttl_s / 3)
            await self._engine.reach_majority(None)
            self._expiry.cancel()
            self._expiry = asyncio.get_running_loop().call_later(ttl_s, self._expire)

    def _expire(self) -> None:
        self.stop()
        self._engine.store.end_duty(self.guard)

    def stop(self) -> None:
        self._keeping.cancel()
        self._ended.set()

    async def lost(self) -> None:
        await self._ended.wait()

    async def resign(self) -> None:
        self.stop()
        with contextlib.suppress(NoQuorum, Unavailable):
            await self._engine.reach_majority(CALL_S)
            self._expire()


@dataclass
class _Membership:
    """Implements `EngineMembership` for the fake etcd cluster."""

    engine: SharedEngine

    async def members(self) -> tuple[api.EngineMember, ...]:
        return tuple(self.engine.store.members.values())

    async def add_learner(self, peer_address: str) -> tuple[api.EngineMember, ...]:
        await self.engine.reach_majority()
        known = self.engine.store.members
        number = max(member.member_id for member in known.values()) + 1
        known.setdefault(peer_address, api.EngineMember(number, "", peer_address, is_learner=True))
        return await self.members()

    async def move(self, old: str, new: str) -> None:
        await self.engine.reach_majority()
        known = self.engine.store.members
        if old in known:
            known[new] = replace(known.pop(old), peer_address=new)

    async def remove_member(self, member_id: int) -> tuple[api.EngineMember, ...]:
        await self.engine.reach_majority()
        store = self.engine.store
        store.members = {
            at: member for at, member in store.members.items() if member.member_id != member_id
        }
        store.wake()
        return await self.members()

    async def promote(self, member_id: int) -> tuple[api.EngineMember, ...]:
        await self.engine.reach_majority()
        (member,) = (member for member in await self.members() if member.member_id == member_id)
        self.engine.store.members[member.peer_address] = replace(member, is_learner=False)
        self.engine.store.wake()
        return await self.members()
