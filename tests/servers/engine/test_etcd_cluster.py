"""Three etcd members: elections, membership, and a killed leader."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from strongroom.cluster.engine.etcd_watch import SILENCE_S
from strongroom.cluster.engine.interface import (
    Absent,
    Cancelled,
    Committed,
    CompareFailed,
    OutcomeUnknown,
    Put,
    WatchBatch,
)
from strongroom.cluster.protocol.errors import Conflict, NoQuorum, Unavailable
from tests.harness.servers.etcd_cluster import (
    PeerCa,
    RunningMember,
    build_member_settings,
    etcd_cluster,
    find_free_address,
    find_leader,
    start_member,
    wait_until_serving,
)
from tests.servers.engine.conformance import (
    commit,
    generate_request_id,
    increment,
    read_batches,
    read_existing,
)


@pytest.fixture
async def members(tmp_path: Path, program: Path) -> AsyncIterator[list[RunningMember]]:
    async with etcd_cluster(tmp_path, 3, program=program) as members:
        yield members


def list_other_members(
    members: list[RunningMember], excluded: RunningMember
) -> list[RunningMember]:
    return [member for member in members if member is not excluded]


async def test_nothing_acknowledged_is_lost_when_the_leader_is_killed(
    members: list[RunningMember],
) -> None:
    leader = await find_leader(members)
    survivors = list_other_members(members, leader)
    start = await leader.engine.barrier()
    revisions: dict[int, bytes] = {}

    async def write(member: RunningMember, name: bytes) -> None:
        for number in range(60):
            key = b"w/%s/%d" % (name, number)
            done = await commit(member.engine, Put(key, b"v" * 900), compares=[Absent(key)])
            revisions[done.revision] = key

    async with asyncio.TaskGroup() as group:
        watching = group.create_task(
            read_batches(survivors[0].engine.watch(b"w/", start + 1), 4 * 60)
        )
        for member in survivors:
            group.create_task(write(member, member.name.encode()))
            group.create_task(write(member, member.name.encode() + b"-too"))
        await asyncio.sleep(0.05)
        await leader.kill()
    batches: list[WatchBatch] = watching.result()
    assert [batch.revision for batch in batches] == sorted(revisions)
    for batch in batches:
        assert [change.entry.key for change in batch.changes] == [revisions[batch.revision]]
    for revision, key in revisions.items():
        assert (await read_existing(survivors[1].engine, key)).mod_revision == revision


async def test_counter_increments_apply_exactly_once_when_the_etcd_leader_is_killed(
    members: list[RunningMember],
) -> None:
    leader = await find_leader(members)
    survivors = list_other_members(members, leader)

    async def count(member: RunningMember) -> None:
        for _ in range(30):
            await increment(member.engine, b"n")

    async with asyncio.TaskGroup() as group:
        for member in survivors:
            group.create_task(count(member))
        await asyncio.sleep(0.05)
        await leader.kill()
    assert (await read_existing(survivors[0].engine, b"n")).value == b"60"


async def test_killed_etcd_member_catches_up_on_missed_writes_after_restart(
    members: list[RunningMember],
):
    first = members[0]
    stream = first.engine.watch(b"k", await first.engine.barrier() + 1)
    made = [await commit(members[1].engine, Put(b"k", b"0"))]
    found = await read_batches(stream, 1)
    await first.kill()
    made += [await commit(members[1].engine, Put(b"k", b"%d" % n)) for n in range(1, 20)]
    await first.restart()
    found += await read_batches(stream, 19)
    assert [batch.revision for batch in found] == [done.revision for done in made]


async def test_watch_catches_up_after_an_unresponsive_etcd_member_recovers(
    members: list[RunningMember],
):
    frozen, other = members[0], members[1]
    stream = frozen.engine.watch(b"k", await frozen.engine.barrier() + 1)
    made = [await commit(other.engine, Put(b"k", b"0"))]
    found = await read_batches(stream, 1)
    frozen.freeze()
    made += [await commit(other.engine, Put(b"k", b"%d" % n)) for n in range(1, 10)]
    waiting = asyncio.ensure_future(read_batches(stream, 9))
    await asyncio.sleep(SILENCE_S + 1)
    assert not waiting.done()
    frozen.thaw()
    found += await waiting
    assert [batch.revision for batch in found] == [done.revision for done in made]


async def test_without_quorum_only_local_reads_succeed(members: list[RunningMember]) -> None:
    once = generate_request_id()
    last = members[0]
    await commit(last.engine, Put(b"before", b"v"))
    listed = await last.engine.list_page(b"")
    for member in members[1:]:
        await member.kill()
    last.engine._calls._give_up_s = 1.0
    outcome = await last.engine.transact(once, [], [Put(b"k", b"v")])
    assert isinstance(outcome, OutcomeUnknown)
    assert isinstance(await last.engine.cancel(once), OutcomeUnknown)
    with pytest.raises(NoQuorum):
        await last.engine.read(b"before")
    with pytest.raises(NoQuorum):
        await last.engine.list_page(b"")
    assert await last.engine.list_page(b"", at_revision=listed.revision) == listed
    seen = await last.engine.read(b"before", linearizable=False)
    assert seen is not None
    assert len((await last.engine.status()).members) == 3
    await members[1].restart()
    await wait_until_serving(last.engine)
    result = await last.engine.cancel(once)
    found = await last.engine.read(b"k")
    assert isinstance(result, Committed | Cancelled)
    assert (found is not None) == isinstance(result, Committed)


async def test_standby_manager_takes_over_when_the_leading_manager_loses_its_etcd_member(
    members: list[RunningMember],
) -> None:
    held = await members[0].engine.campaign("placement", "m1", 5)
    waiting = asyncio.ensure_future(members[1].engine.campaign("placement", "m2", 5))
    await commit(members[2].engine, Put(b"k", b"m1"), compares=[held.guard])
    await members[0].kill()
    async with asyncio.timeout(60):
        await held.lost()
        taken = await waiting
    late = await members[2].engine.transact(
        generate_request_id(), [held.guard], [Put(b"k", b"late")]
    )
    assert isinstance(late, CompareFailed)
    await commit(members[2].engine, Put(b"k", b"m2"), compares=[taken.guard])
    assert await members[2].engine.holders() == {"placement": "m2"}
    await taken.resign()


async def test_etcd_members_can_be_added_as_learners_and_removed_again(
    tmp_path: Path, program: Path
):
    ca = PeerCa()
    async with etcd_cluster(tmp_path, 1, program=program, ca=ca) as members:
        first = members[0]
        await commit(first.engine, Put(b"k", b"v"))
        address = find_free_address()
        known = await first.engine.membership.add_learner(address)
        assert await first.engine.membership.add_learner(address) == known
        joining = next(member for member in known if member.peer_address == address)
        assert joining.is_learner
        await commit(first.engine, Put(b"meanwhile", b"v"))
        settings = build_member_settings(tmp_path, ca, program, "m2", address)
        initial = {member.name or "m2": member.peer_address for member in known}
        second = await start_member(settings, initial, "existing")
        members.append(second)
        for _ in range(2):  # promoting again is no error
            known = await first.engine.membership.promote(joining.member_id)
        assert not any(member.is_learner for member in known)
        await wait_until_serving(second.engine)
        assert (await read_existing(second.engine, b"k")).value == b"v"
        for _ in range(2):
            rest = await first.engine.membership.remove_member(joining.member_id)
        assert [member.name for member in rest] == ["m1"]
        async with asyncio.timeout(60):
            await second.member.removed.wait()
        await commit(first.engine, Put(b"alone", b"v"))


async def test_member_list_shows_the_new_address_of_a_moved_etcd_member(
    members: list[RunningMember],
) -> None:
    membership = members[0].engine.membership
    old, taken = (member.member.settings.peer_advertise for member in members[1:])
    new = find_free_address()
    for _ in range(2):  # repeated after a crash, it is no error
        await membership.move(old, new)
    assert {new, taken} < {member.peer_address for member in await membership.members()}
    with pytest.raises(Conflict, match="exists"):
        await membership.move(new, taken)


async def test_etcd_rejects_a_new_member_whose_certificate_was_not_issued_to_a_manager(
    tmp_path: Path, program: Path
) -> None:
    ca = PeerCa()
    async with etcd_cluster(tmp_path, 1, program=program, ca=ca) as members:
        first = members[0]
        address = find_free_address()
        known = await first.engine.membership.add_learner(address)
        settings = build_member_settings(tmp_path, ca, program, "m2", address)
        ca.write_leaf(settings.peer_pem, "some-worker")
        initial = {member.name or "m2": member.peer_address for member in known}
        intruder = await start_member(settings, initial, "existing")
        members.append(intruder)
        with pytest.raises(Unavailable):
            await intruder.engine.read(b"k")
        printed = first.member.settings.log_path.read_text()
        assert "rejected" in printed
