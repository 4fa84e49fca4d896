"""A manager requests a service's log lines from a node through the agent's session."""

import asyncio

import pytest

from strongroom.cluster.dispatcher.log_calls import PENDING, LogCalls, NodeLogs
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import SessionExpired, Unavailable
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from tests.unit.dispatcher.lab import DispatchLab

SERVICE = ServiceId("s1")


def build_chunk(number: int, *texts: str, error: str = "") -> wire.LogChunk:
    lines = tuple(wire.LogLine(1.0, "stdout", text) for text in texts)
    return wire.LogChunk(number, lines, 9.5, error)


class FakeConnection:
    """A fake connection to an agent, which collects the manager's requests for service logs."""

    def __init__(self) -> None:
        self.sent: asyncio.Queue[wire.LogRequest] = asyncio.Queue()

    async def send(self, message: wire.FromManager) -> None:
        assert isinstance(message, wire.LogRequest)
        await self.sent.put(message)

    async def receive(self) -> wire.FromAgent:
        raise SessionExpired


async def request_logs(
    calls: LogCalls, connection: FakeConnection
) -> tuple[asyncio.Task[wire.LogChunk], int]:
    task = asyncio.create_task(calls.ask(connection, SERVICE, 10, None))
    return task, (await connection.sent.get()).number


async def test_log_responses_are_matched_to_their_requests() -> None:
    calls, connection = LogCalls(), FakeConnection()
    first, first_number = await request_logs(calls, connection)
    second, second_number = await request_logs(calls, connection)
    calls.take(build_chunk(second_number, "b"))
    calls.take(build_chunk(first_number, "a"))
    assert [(await task).lines[0].text for task in (first, second)] == ["a", "b"]


async def test_unsolicited_log_response_is_dropped() -> None:
    calls, connection = LogCalls(), FakeConnection()
    calls.take(build_chunk(1, "made up"))
    task, number = await request_logs(calls, connection)
    calls.take(build_chunk(number + 1, "another's"))
    calls.take(build_chunk(number, "a"))
    calls.take(build_chunk(number, "twice"))
    assert (await task).lines[0].text == "a"
    calls.take(build_chunk(number, "late"))


@pytest.mark.threat("T-54")
async def test_log_response_from_an_agent_is_truncated_and_stripped_of_unknown_error_codes():
    calls, connection = LogCalls(), FakeConnection()
    task, number = await request_logs(calls, connection)
    calls.take(build_chunk(number, *["x"] * (wire.LOG_LINES + 1)))
    assert len((await task).lines) == wire.LOG_LINES
    task, number = await request_logs(calls, connection)
    calls.take(build_chunk(number, *["x" * wire.LOG_BYTES] * 4, error="\x1b[2Jmade up"))
    found = await task
    assert len(found.lines) == 2
    assert found.error == ""
    for error in ("service_not_found", "too_many_requests", "unavailable"):
        task, number = await request_logs(calls, connection)
        calls.take(build_chunk(number, error=error))
        assert (await task).error == error


async def test_pending_log_request_fails_when_the_session_ends() -> None:
    calls, connection = LogCalls(), FakeConnection()
    task, _ = await request_logs(calls, connection)
    calls.end()
    with pytest.raises(SessionExpired):
        await task


async def test_pending_log_requests_per_node_are_limited() -> None:
    calls, connection = LogCalls(), FakeConnection()
    tasks = [(await request_logs(calls, connection))[0] for _ in range(PENDING)]
    with pytest.raises(Unavailable):
        await calls.ask(connection, SERVICE, 10, None)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    task, number = await request_logs(calls, connection)
    calls.take(build_chunk(number, "a"))
    assert (await task).lines


async def test_log_request_fails_if_the_node_has_no_session_with_this_manager(
    lab: DispatchLab,
) -> None:
    logs = NodeLogs(lab.presence)
    assert not logs.is_here(NodeId("n1"))
    with pytest.raises(Unavailable):
        await logs.fetch(NodeId("n1"), SERVICE, 10, None)


async def test_log_lines_are_fetched_through_the_nodes_session(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service()
    logs = NodeLogs(lab.presence)
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        assert logs.is_here(node_id)
        task = asyncio.create_task(logs.fetch(node_id, SERVICE, 10, 3.5))
        request = await agent.link.next(wire.LogRequest)
        assert request.service_id == SERVICE
        assert request.tail == 10
        assert request.after_s == 3.5
        agent.link.send_as_agent(build_chunk(request.number, "a"))
        assert (await task).lines[0].text == "a"
        waiting = asyncio.create_task(logs.fetch(node_id, SERVICE, 10, None))
        await agent.link.next(wire.LogRequest)
    with pytest.raises(SessionExpired):
        await waiting
