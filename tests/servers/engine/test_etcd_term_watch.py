"""A slow etcd request is cancelled if polling shows a new Raft term, which means an election."""

import asyncio

import pytest

from strongroom.cluster.engine import etcd_channel
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import POLL_S, RANGE, NewTerm, TermWatch
from tests.harness.servers.etcd_cluster import etcd_cluster

TIMEOUT_S = 60


class LosingChannel:
    """Wraps a connection to a real etcd, and simulates lost requests.

    Requests sent with `begin` never reach etcd. Status requests sent with `ask` do, and the Raft
    term of each response is added to the queue `polls`.
    """

    def __init__(self, channel):
        self._channel = channel
        self.polls = asyncio.Queue()
        self.reply = channel.reply

    def begin(self, _method, _request):
        self.lost = asyncio.get_running_loop().create_future()
        return self.lost

    async def ask(self, *arguments, **options):
        status = await self._channel.ask(*arguments, **options)
        self.polls.put_nowait(status.raftTerm)
        return status


@pytest.fixture
async def channel(tmp_path, program):
    async with etcd_cluster(tmp_path, program=program) as (member,):
        yield LosingChannel(member.engine._channel)


async def test_raft_term_is_not_polled_if_etcd_replies_quickly(channel, monkeypatch):
    monkeypatch.setattr(etcd_channel, "LATE_S", TIMEOUT_S)
    asking = asyncio.create_task(TermWatch(channel).ask(RANGE, pb.RangeRequest()))
    await asyncio.sleep(8 * POLL_S)
    channel.lost.set_result("the reply")
    assert await asking == "the reply"
    assert channel.polls.empty()


async def test_slow_etcd_request_is_cancelled_only_when_raft_term_changes(channel):
    watch = TermWatch(channel)
    async with asyncio.timeout(TIMEOUT_S):
        asking = asyncio.create_task(watch.ask(RANGE, pb.RangeRequest()))
        (term,) = {await channel.polls.get() for _ in range(3)}
        channel.lost.set_result("the reply")
        assert await asking == "the reply"

        watch.term = term - 1  # as if the election had been since the last poll
        with pytest.raises(NewTerm):
            await watch.ask(RANGE, pb.RangeRequest())
    assert watch.term == term
    watch.close()
