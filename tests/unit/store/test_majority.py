"""Tests when a manager considers itself cut off from the majority, and how writes then fail."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from strongroom.cluster.engine import etcd, etcd_membership
from strongroom.cluster.protocol.errors import NoQuorum, OutcomeUnknown, Unavailable
from strongroom.cluster.store import majority
from strongroom.cluster.store.majority import Majority, MajorityWatch
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import StoreFixture, build_node_record
from tests.harness.simulation.skipping_loop import SkippingLoop

STALLED = "stalled"


class QuorumlessEngine:
    """A fake storage engine that has lost its quorum, so that its reads time out.

    `status` reports the given `leader`. If that is None, the engine is frozen and every call times
    out. If it is `STALLED`, only `status` does, as in etcd 3.6 while a commit waits for the disk.
    """

    def __init__(self, leader: str | None) -> None:
        self._leader = leader
        self.membership = self

    async def barrier(self) -> int:
        await asyncio.sleep(5)
        raise NoQuorum

    async def status(self) -> SimpleNamespace:
        if self._leader in (None, STALLED):
            await asyncio.sleep(etcd.STATUS_S)
            raise Unavailable
        return SimpleNamespace(leader=self._leader)

    async def members(self) -> tuple[()]:
        if self._leader is None:
            await asyncio.sleep(etcd_membership.RETRY_FOR_S)
            raise Unavailable
        return ()


@pytest.mark.parametrize(("leader", "after_s"), [("", 10), (None, 10), ("m2", 30), (STALLED, 30)])
def test_quorum_timeout_is_longer_while_the_storage_engine_still_reports_a_leader(leader, after_s):
    async def measure() -> float:
        state, loop = Majority(), asyncio.get_running_loop()
        began_s = loop.time()
        watch = asyncio.create_task(
            MajorityWatch(QuorumlessEngine(leader), state, lambda: None).run()
        )
        await asyncio.wait_for(state.wait_until_lost(), 60)
        watch.cancel()
        return loop.time() - began_s

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        assert round(runner.run(measure())) == after_s


async def test_paused_process_is_not_mistaken_for_a_lost_quorum(monkeypatch) -> None:
    for name, seconds in (("TICK_S", 0.001), ("CUT_OFF_S", 0.02), ("LEADERLESS_S", 0.01)):
        monkeypatch.setattr(majority, name, seconds)
    state = Majority()
    watch = asyncio.create_task(MajorityWatch(QuorumlessEngine(""), state, lambda: None).run())
    await asyncio.sleep(0)
    time.sleep(0.05)  # noqa: ASYNC251  # the stall
    await asyncio.sleep(0.002)
    assert not state.is_lost
    await state.wait_until_lost()
    watch.cancel()


async def test_timeout_is_not_reported_as_a_lost_quorum_while_the_quorum_exists() -> None:
    with pytest.raises(TimeoutError):
        async with Majority().required():
            raise TimeoutError


async def test_writes_are_refused_at_once_while_there_is_no_quorum(lab: StoreFixture) -> None:
    """A write sent without a quorum would time out, yet might still take effect later."""
    store = await lab.open("m1")
    store.majority.record(is_lost=True)
    with pytest.raises(NoQuorum):
        await store.commit(Write((Create(build_node_record("cut-off")),)))
    store.majority.record(is_lost=False)
    await store.commit(Write((Create(build_node_record("back")),)))
    assert set(store.view.nodes) == {"back"}


@pytest.mark.parametrize("active", [1, 2, 3])
async def test_manager_gives_up_queued_changes_only_if_its_peers_can_form_a_majority_alone(
    lab: StoreFixture, active
) -> None:
    store = await lab.open("m1")
    for number, name in enumerate(("m1", "m2", "m3")):
        state = ManagerState.ACTIVE if number < active else ManagerState.PENDING
        record = ManagerRecord(
            id=name, name=name, state=state, api_address="", join_address="", joined_at=0.0
        )
        await store.commit(Write((Create(record),)))
    writing = asyncio.create_task(store.commit(Write((Create(build_node_record("queued")),))))
    await asyncio.sleep(0)
    store.give_way()
    (result,) = await asyncio.gather(writing, return_exceptions=True)
    assert store.majority.is_lost == isinstance(result, NoQuorum) == (active == 3)
    await store.mark()
    assert set(store.view.nodes) == (set() if active == 3 else {"queued"})


@pytest.mark.parametrize("leader", ["", None, "m2", STALLED])
def test_storage_engine_is_reported_unresponsive_only_if_it_responds_to_nothing(leader) -> None:
    async def is_silent() -> bool:
        silence = asyncio.Event()
        watch = MajorityWatch(QuorumlessEngine(leader), Majority(), silence.set)
        running = asyncio.create_task(watch.run())
        await asyncio.sleep(60)
        running.cancel()
        return silence.is_set()

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        assert runner.run(is_silent()) == (leader is None)


def test_write_that_expects_the_majority_ends_long_before_the_majority_counts_as_lost() -> None:
    async def write() -> None:
        state = Majority()
        watch = asyncio.create_task(MajorityWatch(QuorumlessEngine(""), state, lambda: None).run())
        assert not state.is_in_doubt
        with pytest.raises(OutcomeUnknown):
            async with state.expected():
                await asyncio.sleep(majority.EXPECTED_S + 0.5)
        assert state.is_in_doubt
        assert not state.is_lost
        watch.cancel()

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        runner.run(write())
