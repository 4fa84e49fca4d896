"""Tests removing managers from a real etcd cluster of three members."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from strongroom.cluster.control.operations.managers import ManagerRemoval
from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.manager.membership.admission import MemberRemoval
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.stores import StoreFixture, initialise_store
from tests.harness.fakes.clock import ManualClock
from tests.harness.servers.etcd_cluster import RunningMember, etcd_cluster

TIMEOUT_S = 60.0
ELSEWHERE = "127.0.0.9:1"


@dataclass
class ThreeMembers:
    """An etcd cluster of three members. The first two each have an open encrypted store, through
    which a test acts as the manager m1 or m2.
    """

    members: list[RunningMember]
    stores: list[SealedStore]

    def build_removal(self, number: int) -> MemberRemoval:
        """Build the background job that takes removed managers out of the etcd cluster. `number` (1
        or 2) selects the manager on which the job will run.
        """
        store, member = self.stores[number - 1], self.members[number - 1]
        identity = SpiffeId("lab.example", Kind.MANAGER, f"m{number}")
        clock = ManualClock()
        return MemberRemoval(
            store,
            member.engine,
            member.engine.membership,
            ManagerRemoval(Requests(store, clock, Refusals(clock))),
            Principal(identity, str(identity), Role.MANAGER),
            ManagerId(f"m{number}"),
        )

    def address(self, number: int) -> str:
        return self.members[number - 1].member.settings.peer_advertise

    async def write_record(self, manager_id: str, state: ManagerState, address: str) -> None:
        """Create or replace a manager's record in the store, with `address` as its etcd peer
        address.
        """
        record = ManagerRecord(
            id=manager_id, name=manager_id, state=state, api_address="h:1", join_address="h:2",
            peer_address=address, joined_at=0.0,
        )  # fmt: skip
        before = self.stores[0].view.managers.get(manager_id)
        step = Create(record) if before is None else Replace(before, record)
        await self.stores[0].commit(Write((step,)))

    async def fetch_addresses(self) -> set[str]:
        """Return the peer addresses of the etcd members."""
        members = await self.members[0].engine.membership.members()
        return {member.peer_address for member in members}

    async def wait_until_removed(self, manager_id: str) -> None:
        """Wait until a manager's record says that it is removed."""
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                stored = self.stores[0].view.managers.get(manager_id)
                assert stored is not None
                if stored.record.state is ManagerState.REMOVED:
                    return
                await asyncio.sleep(0.05)


@pytest.fixture
async def three(tmp_path: Path, seed: int) -> AsyncIterator[ThreeMembers]:
    async with etcd_cluster(tmp_path, 3) as members:
        lab: StoreFixture = await initialise_store(members[0].engine, seed)
        stores = [await lab.open(f"m{n + 1}", engine=members[n].engine) for n in range(2)]
        three = ThreeMembers(members, stores)
        for number in (1, 2, 3):
            await three.write_record(f"m{number}", ManagerState.ACTIVE, three.address(number))
        yield three
        for store in stores:
            await store.close()


async def test_etcd_member_of_a_removed_manager_is_removed_whether_it_is_dead_or_running(
    three: ThreeMembers,
):
    """A manager that is being removed never takes itself out of the etcd cluster, so a remaining
    manager must do that. The remaining manager must also finish a removal that a crash interrupted.
    """
    await three.members[2].kill()
    # The manager that removed this one's member crashed before it updated the record.
    await three.members[1].engine.campaign(f"{ALIVE_PREFIX}m2", "m2", 10.0)
    await three.write_record("forgotten", ManagerState.REMOVING, ELSEWHERE)
    await three.write_record("m2", ManagerState.REMOVING, three.address(2))
    await three.write_record("m3", ManagerState.REMOVING, three.address(3))
    async with asyncio.timeout(TIMEOUT_S):
        leaves = asyncio.create_task(three.build_removal(2).run())
        stays = asyncio.create_task(three.build_removal(1).run())
        for manager_id in ("forgotten", "m3", "m2"):
            await three.wait_until_removed(manager_id)
        for task in (leaves, stays):
            task.cancel()
        await asyncio.gather(leaves, stays, return_exceptions=True)
        assert await three.fetch_addresses() == {three.address(1)}
        await three.members[1].member.removed.wait()
        await three.stores[0].barrier()


async def test_removing_a_manager_does_not_remove_a_different_manager_with_the_same_address(
    three: ThreeMembers,
) -> None:
    await three.write_record("given-up", ManagerState.REMOVING, three.address(3))
    running = asyncio.create_task(three.build_removal(1).run())
    await three.wait_until_removed("given-up")
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert three.address(3) in await three.fetch_addresses()
