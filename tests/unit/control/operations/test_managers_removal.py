"""Tests the two phases of removing a manager, and the checks that protect the quorum."""

import asyncio

import pytest

from strongroom.cluster.control.operations.managers import ManagerRemoval, leaving_managers
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.protocol.errors import Conflict, NotFound, PermissionDenied, Unauthenticated
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.kinds import Kind as RecordKind
from strongroom.cluster.store.records.members import NameRecord, name_id
from tests.unit.control.lab import ADMIN, AUDITOR, MANAGER, TRUST_DOMAIN, ControlLab

ALL = frozenset(map(ManagerId, (MANAGER, "m2", "m3")))


class ThreeManagers:
    """A cluster with the active managers `first`, `manager-2` and `manager-3`."""

    def __init__(self, lab: ControlLab) -> None:
        self.lab = lab
        self.removal = ManagerRemoval(lab.requests)

    async def add_managers(self) -> None:
        for number in (2, 3):
            await self.lab.write(
                ManagerRecord(
                    id=f"m{number}",
                    name=f"manager-{number}",
                    state=ManagerState.ACTIVE,
                    api_address=f"127.0.0.{number}:7443",
                    join_address=f"127.0.0.{number}:7444",
                    peer_address=f"127.0.0.{number}:7445",
                    joined_at=0.0,
                    serials=(f"a{number}",),
                )
            )
            claim = name_id(RecordKind.MANAGER, f"manager-{number}")
            await self.lab.write(NameRecord(id=claim, owner=f"m{number}"))

    async def begin_removal(
        self, name: str, alive: frozenset[ManagerId] = ALL
    ) -> dict[str, object]:
        return dict((await self.removal.begin(self.lab.context(), name, alive)).body)

    def state(self, manager_id: str) -> ManagerState:
        stored = self.lab.view.managers.get(manager_id)
        assert stored is not None
        return stored.record.state


@pytest.fixture
async def three(lab: ControlLab) -> ThreeManagers:
    three = ThreeManagers(lab)
    await three.add_managers()
    return three


def build_manager_principal() -> Principal:
    identity = SpiffeId(TRUST_DOMAIN, Kind.MANAGER, MANAGER)
    return Principal(identity, str(identity), Role.MANAGER)


@pytest.mark.threat("T-44")
async def test_managers_certificate_is_refused_as_soon_as_its_removal_begins(three: ThreeManagers):
    assert three.lab.principal(Kind.MANAGER, "m2", "a2").role is Role.MANAGER
    response = await three.begin_removal("manager-2")
    assert response["id"] == "m2"
    assert response["state"] == "removing"
    assert response["managers_left"] == 2
    with pytest.raises(Unauthenticated):
        three.lab.principal(Kind.MANAGER, "m2", "a2")
    assert [record.id for record in leaving_managers(three.lab.view)] == ["m2"]


async def test_managers_name_is_freed_when_its_removal_finishes(three: ThreeManagers) -> None:
    claim = name_id(RecordKind.MANAGER, "manager-2")
    await three.begin_removal("manager-2")
    assert three.lab.view.names.get(claim) is not None
    for _ in range(2):
        await three.removal.finish(build_manager_principal(), ManagerId("m2"))
        assert three.state("m2") is ManagerState.REMOVED
        assert three.lab.view.names.get(claim) is None
    with pytest.raises(NotFound):
        await three.begin_removal("manager-2")


async def test_manager_removal_can_be_finished_only_by_a_manager_and_only_once_begun(
    three: ThreeManagers,
):
    await three.removal.finish(build_manager_principal(), ManagerId("m2"))
    assert three.state("m2") is ManagerState.ACTIVE
    await three.begin_removal("m2")
    with pytest.raises(PermissionDenied):
        await three.removal.finish(ADMIN, ManagerId("m2"))


async def test_repeated_manager_removal_returns_the_same_response(three: ThreeManagers) -> None:
    first = await three.begin_removal("manager-2")
    again = await three.begin_removal("m2", frozenset())
    assert {**again, "revision": ""} == {**first, "revision": ""}


@pytest.mark.parametrize("leaves", ["first", "manager-2"])
async def test_removal_needs_a_live_majority_of_the_remaining_managers(
    three: ThreeManagers, leaves: str
) -> None:
    with pytest.raises(Conflict, match=r"1 of 2 managers, and a majority takes 2.*manager-3"):
        await three.begin_removal(leaves, frozenset(map(ManagerId, (MANAGER, "m2"))))
    assert leaving_managers(three.lab.view) == []
    # The dead one itself may go, and afterwards so may any other.
    await three.begin_removal("manager-3", frozenset(map(ManagerId, (MANAGER, "m2"))))
    await three.begin_removal(leaves, frozenset(map(ManagerId, (MANAGER, "m2"))))


async def test_last_manager_cannot_be_removed(three: ThreeManagers) -> None:
    await three.begin_removal("manager-2")
    await three.begin_removal("manager-3")
    with pytest.raises(Conflict, match="last manager"):
        await three.begin_removal("first")


async def test_concurrent_removals_of_the_last_two_managers_leave_one(three: ThreeManagers) -> None:
    await three.begin_removal("manager-3")
    ended = await asyncio.gather(
        three.begin_removal("first"), three.begin_removal("manager-2"), return_exceptions=True
    )
    assert sorted(type(result).__name__ for result in ended) == ["Conflict", "dict"]
    assert len(leaving_managers(three.lab.view)) == 2


async def test_auditor_cannot_remove_a_manager(three: ThreeManagers) -> None:
    with pytest.raises(PermissionDenied):
        three.removal.check(AUDITOR, "manager-2")
    with pytest.raises(PermissionDenied):
        await three.removal.begin(three.lab.context(AUDITOR), "manager-2", ALL)
    assert three.state("m2") is ManagerState.ACTIVE
