"""Tests the etcd storage engine against one real etcd process, which some tests kill mid-write."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.etcd_calls import build_transaction
from strongroom.cluster.engine.etcd_channel import LEASE_REVOKE, TXN, EtcdChannel
from strongroom.cluster.engine.etcd_lease import (
    FEW_IDS,
    IDLE_ROLL_S,
    ROLL_S,
    EtcdCampaigns,
    RollingLease,
)
from strongroom.cluster.engine.interface import (
    Absent,
    Committed,
    Compare,
    CompareFailed,
    Entry,
    OutcomeUnknown,
    Put,
)
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import NoQuorum, Unavailable
from tests.harness.servers.etcd_cluster import RunningMember, etcd_cluster
from tests.servers.engine.conformance import (
    SMALL_QUOTA_BYTES,
    EngineConformance,
    commit,
    generate_request_id,
    read_batches,
    read_existing,
)


@pytest.fixture
async def member(tmp_path: Path, program: Path) -> AsyncIterator[RunningMember]:
    async with etcd_cluster(tmp_path, program=program) as members:
        yield members[0]


@pytest.fixture
async def engine(member: RunningMember) -> EtcdEngine:
    return member.engine


@pytest.fixture
async def small_engine(tmp_path: Path, program: Path) -> AsyncIterator[EtcdEngine]:
    async with etcd_cluster(tmp_path, program=program, quota_bytes=SMALL_QUOTA_BYTES) as members:
        yield members[0].engine


class TestEtcdConformance(EngineConformance):
    """Runs the conformance suite against etcd."""


async def test_acknowledged_writes_survive_killing_etcd(member: RunningMember) -> None:
    numbers = itertools.count()

    async def write(count: int) -> None:
        for number in itertools.islice(numbers, count):
            await commit(member.engine, Put(b"%08d" % number, b"v" * 900))

    await write(50)
    async with asyncio.TaskGroup() as group:
        group.create_task(write(100))
        await asyncio.sleep(0.02)
        await member.kill()
        await member.restart()
    for number in range(150):
        assert (await read_existing(member.engine, b"%08d" % number)).value == b"v" * 900


async def test_watch_resumes_after_member_is_killed_and_restarted(member: RunningMember) -> None:
    start = await member.engine.barrier()
    stream = member.engine.watch(b"", start + 1)
    made = [await commit(member.engine, Put(b"k", b"%d" % number)) for number in range(3)]
    found = await read_batches(stream, 3)
    await member.kill()
    await member.restart()
    made += [await commit(member.engine, Put(b"k", b"%d" % number)) for number in range(3)]
    found += await read_batches(stream, 3)
    assert [batch.revision for batch in found] == [done.revision for done in made]


async def test_without_etcd_reads_fail_and_write_outcome_is_unknown(tmp_path: Path) -> None:
    engine = await EtcdEngine.connect(tmp_path / "none.sock:0", Clock(), Entropy(), give_up_s=0.3)
    outcome = await engine.transact(generate_request_id(), [], [Put(b"k", b"v")])
    assert isinstance(outcome, OutcomeUnknown)
    with pytest.raises(Unavailable, match="is not running"):
        await engine.read(b"k")
    with pytest.raises(Unavailable):
        await engine.status()
    await engine.close()


async def test_transaction_that_timed_out_commits_when_resent_with_the_same_request_id(
    member: RunningMember,
):
    impatient = await EtcdEngine.connect(
        member.member.settings.socket_path, Clock(), Entropy(), give_up_s=0.5
    )
    warm = partial(impatient.transact, generate_request_id(), [], [Put(b"warm", b"")])
    async with asyncio.timeout(60):  # a busy machine may take longer than this engine waits
        while not isinstance(await warm(), Committed):
            pass
    once = generate_request_id()
    member.freeze()
    outcome = await impatient.transact(once, [Absent(b"k")], [Put(b"k", b"v")])
    member.thaw()
    assert isinstance(outcome, OutcomeUnknown)
    result = await member.engine.transact(once, [Absent(b"k")], [Put(b"k", b"v")])
    assert isinstance(result, Committed)
    assert (await read_existing(member.engine, b"k")).mod_revision == result.revision
    await impatient.close()


async def test_transaction_commits_even_if_the_etcd_lease_for_request_ids_was_revoked(
    engine: EtcdEngine,
):
    await commit(engine, Put(b"k", b"1"))
    lease = await engine._calls.lease.current()
    await engine._channel.ask(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease))
    await commit(engine, Put(b"k", b"2"))
    assert await engine._calls.lease.current() != lease


async def test_etcd_lease_that_expires_request_ids_is_replaced_sooner_under_load(engine, clock):
    lease = RollingLease(engine._calls._terms, clock)
    first = await lease.current()
    clock.advance(IDLE_ROLL_S - 1)
    assert await lease.current() == first
    clock.advance(1)
    (second,) = {await lease.current() for _ in range(FEW_IDS)}
    clock.advance(ROLL_S)
    assert first != second != await lease.current()


async def test_manager_loses_leadership_when_its_etcd_member_stops_responding(
    member: RunningMember,
):
    held = await member.engine.campaign("placement", "m1", 2)
    member.freeze()
    async with asyncio.timeout(60):
        await held.lost()
    member.thaw()


async def test_leader_election_succeeds_even_if_etcd_takes_longer_to_respond_than_the_lease_ttl(
    member: RunningMember,
) -> None:
    class SlowChannel(EtcdChannel):
        async def ask(self, method, request, *, timeout_s=None):
            await asyncio.sleep(6 if method is TXN else 0)
            return await super().ask(method, request, timeout_s=timeout_s)

    channel = SlowChannel(member.member.settings.socket_path)
    campaigns = EtcdCampaigns(channel, Clock())
    try:
        held = await asyncio.wait_for(campaigns.campaign(b"slow", "m1", 5), 30)
        outcome = await member.engine.transact(
            generate_request_id(), [held.guard], [Put(b"k", b"v")]
        )
        assert isinstance(outcome, Committed)
    finally:
        campaigns.close()
        await channel.close()


async def test_closing_engine_ends_reads_writes_watches_and_leadership(
    member: RunningMember,
) -> None:
    engine = await EtcdEngine.connect(member.member.settings.socket_path, Clock(), Entropy())
    held = await engine.campaign("duty", "me", 10)
    start = await engine.barrier()
    watching = asyncio.ensure_future(read_batches(engine.watch(b"", start + 1), 1))
    await asyncio.sleep(0.1)
    await engine.close()
    await held.lost()
    with pytest.raises(Unavailable):
        await watching
    with pytest.raises(Unavailable):
        await engine.read(b"k")
    outcome = await engine.transact(generate_request_id(), [], [Put(b"k", b"v")])
    assert isinstance(outcome, OutcomeUnknown)


async def test_read_from_frozen_etcd_member_raises_a_no_quorum_error(member: RunningMember) -> None:
    member.freeze()
    with pytest.raises(NoQuorum):
        await member.engine.read(b"k")
    member.thaw()


@pytest.mark.parametrize("freed", [False, True])
async def test_failed_compare_and_set_never_returns_a_value_written_after_the_comparison(
    engine: EtcdEngine, monkeypatch: pytest.MonkeyPatch, freed: bool
) -> None:
    first = await commit(engine, Put(b"k", b"one"))
    look = engine._calls.fetch_compared

    async def late(compares: Sequence[Compare], revision: int) -> CompareFailed:
        await commit(engine, Put(b"k", b"two"))
        if freed:
            await engine.recover_space()
        return await look(compares, revision)

    monkeypatch.setattr(engine._calls, "fetch_compared", late)
    outcome = await engine.transact(generate_request_id(), [Absent(b"k")], [Put(b"k", b"mine")])
    then = Entry(b"k", b"one", first.revision, first.revision)
    assert outcome == CompareFailed(() if freed else (then,))
    assert (await read_existing(engine, b"k")).value == b"two"


def test_failed_etcd_transaction_needs_only_one_read_however_many_keys_it_compares() -> None:
    """An etcd transaction lists operations to run if its comparisons fail. Every etcd member stores
    and parses that list even when they succeed, so one read per key would slow down all writes.
    """
    compares = [Absent(b"%d" % number) for number in range(40)]
    message = build_transaction(generate_request_id(), compares, [Put(b"k", b"v")], lease=0)
    assert len(message.compare) == 41
    assert len(message.success) == 2
    assert len(message.failure) == 1
