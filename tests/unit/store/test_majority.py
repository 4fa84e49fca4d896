"""When a manager counts as cut off, and what the store does then."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.store import majority
from strongroom.cluster.store.majority import Majority, MajorityWatch
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import StoreLab, node
from tests.harness.simulation.skipping_loop import SkippingLoop


class Unconfirming:
    """An engine whose reads time out; without a `leader` its status hangs too."""

    def __init__(self, leader: str | None) -> None:
        self._leader = leader

    async def barrier(self) -> int:
        await asyncio.sleep(5)
        raise NoQuorum

    async def status(self) -> SimpleNamespace:
        if self._leader is None:
            await asyncio.Future()
        return SimpleNamespace(leader=self._leader)


@pytest.mark.parametrize(("leader", "after_s"), [("", 10), (None, 10), ("m2", 30)])
def test_member_that_knows_a_leader_gets_more_time(leader, after_s) -> None:
    async def measure() -> float:
        state, loop = Majority(), asyncio.get_running_loop()
        began_s = loop.time()
        watch = asyncio.create_task(MajorityWatch(Unconfirming(leader), state, lambda: None).run())
        await asyncio.wait_for(state.wait_until_lost(), 60)
        watch.cancel()
        return loop.time() - began_s

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        assert round(runner.run(measure())) == after_s


async def test_stall_of_the_process_does_not_count(monkeypatch) -> None:
    for name, seconds in (("TICK_S", 0.001), ("CUT_OFF_S", 0.02), ("LEADERLESS_S", 0.01)):
        monkeypatch.setattr(majority, name, seconds)
    state = Majority()
    watch = asyncio.create_task(MajorityWatch(Unconfirming(""), state, lambda: None).run())
    await asyncio.sleep(0)
    time.sleep(0.05)  # noqa: ASYNC251  # the stall
    await asyncio.sleep(0.002)
    assert not state.is_lost
    await state.wait_until_lost()
    watch.cancel()


async def test_other_timeouts_pass_through() -> None:
    with pytest.raises(TimeoutError):
        async with Majority().required():
            raise TimeoutError


async def test_writes_are_refused_at_once_while_there_is_no_quorum(lab: StoreLab) -> None:
    """Else each would wait until its time is up, and might take effect when the quorum is back."""
    store = await lab.open("m1")
    store.majority.record(is_lost=True)
    with pytest.raises(NoQuorum):
        await store.commit(Write((Create(node("cut-off")),)))
    store.majority.record(is_lost=False)
    await store.commit(Write((Create(node("back")),)))
    assert set(store.view.nodes) == {"back"}


@pytest.mark.parametrize("active", [1, 2, 3])
async def test_store_gives_way_only_if_the_others_are_a_majority(lab: StoreLab, active) -> None:
    store = await lab.open("m1")
    for number, name in enumerate(("m1", "m2", "m3")):
        state = ManagerState.ACTIVE if number < active else ManagerState.PENDING
        record = ManagerRecord(
            id=name, name=name, state=state, api_address="", join_address="", joined_at=0.0
        )
        await store.commit(Write((Create(record),)))
    writing = asyncio.create_task(store.commit(Write((Create(node("queued")),))))
    await asyncio.sleep(0)
    store.give_way()
    (result,) = await asyncio.gather(writing, return_exceptions=True)
    assert store.majority.is_lost == isinstance(result, NoQuorum) == (active == 3)
    await store.mark()
    assert set(store.view.nodes) == (set() if active == 3 else {"queued"})


@pytest.mark.parametrize("leader", ["", None, "m2"])
def test_only_a_member_without_a_status_is_silent(leader) -> None:
    async def is_silent() -> bool:
        silence = asyncio.Event()
        watch = MajorityWatch(Unconfirming(leader), Majority(), silence.set)
        running = asyncio.create_task(watch.run())
        await asyncio.sleep(60)
        running.cancel()
        return silence.is_set()

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        assert runner.run(is_silent()) == (leader is None)
