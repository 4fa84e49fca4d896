"""Requests lines of a service's output from an agent, over its session.

Each request has a timeout, and gets one response of limited size. A node can return only the output
of its own task. The manager does not store the lines. Source: docs/how-to/troubleshoot.md#logs.
"""

import asyncio
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.dispatcher.connection import AgentConnection
from strongroom.cluster.dispatcher.presence import Presence
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import SessionExpired, Unavailable
from strongroom.cluster.protocol.ids import NodeId, ServiceId

RESPONSE_TIMEOUT_S: Final = 5.0
PENDING: Final = 16
"""The maximum number of pending log requests to one node."""
_REASONS: Final = frozenset({"service_not_found", "too_many_requests", "unavailable"})
"""The error codes with which a node may respond to a request for a service's log lines."""


@dataclass(slots=True)
class LogCalls:
    """Tracks the requests for log lines that wait for a response from one agent."""

    _waiting: dict[int, asyncio.Future[wire.LogChunk]] = field(default_factory=dict)
    _count: int = 0

    async def ask(
        self, connection: AgentConnection, service_id: ServiceId, tail: int, after_s: float | None
    ) -> wire.LogChunk:
        """Ask the agent for up to `tail` lines of a service's output, and return them.

        To continue from an earlier response, pass its `cursor_s` as `after_s`. With None, the most
        recent lines are returned. An oversized response is truncated. Raises Unavailable or
        SessionExpired.
        """
        if len(self._waiting) >= PENDING:
            raise Unavailable("too many log requests wait for this node; try again")
        self._count += 1
        number = self._count
        response: asyncio.Future[wire.LogChunk] = asyncio.get_running_loop().create_future()
        self._waiting[number] = response
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                await connection.send(wire.LogRequest(number, service_id, tail, after_s))
                return _truncate_chunk(await response)
        except TimeoutError:
            raise Unavailable("the node does not answer") from None
        finally:
            del self._waiting[number]

    def take(self, chunk: wire.LogChunk) -> None:
        """Pass the agent's log lines to the waiting request, or drop them if no request waits."""
        response = self._waiting.get(chunk.number)
        if response is not None and not response.done():
            response.set_result(chunk)

    def end(self) -> None:
        """Fail all waiting requests because the session ended."""
        for response in self._waiting.values():
            if not response.done():
                response.set_exception(SessionExpired("the session ended"))


@dataclass(frozen=True, slots=True)
class NodeLogs:
    """Fetches the output of services from the nodes that are connected to this manager."""

    presence: Presence

    def is_here(self, node_id: NodeId) -> bool:
        """Return whether a node has a session on this manager."""
        return bool(self.presence.sessions_of(node_id))

    async def fetch(
        self, node_id: NodeId, service_id: ServiceId, tail: int, after_s: float | None
    ) -> wire.LogChunk:
        """Fetch up to `tail` lines of a service's output from a node.

        See `LogCalls.ask` for `after_s`. Raises Unavailable, SessionExpired.
        """
        sessions = self.presence.sessions_of(node_id)
        if not sessions:
            raise Unavailable("the node has no session on this manager; try again")
        return await sessions[-1].fetch_logs(service_id, tail, after_s)


def _truncate_chunk(chunk: wire.LogChunk) -> wire.LogChunk:
    """Return a node's log response, truncated to the allowed number and total size of lines."""
    lines: list[wire.LogLine] = []
    size = 0
    for line in chunk.lines[: wire.LOG_LINES]:
        size += len(line.text)
        if size > 2 * wire.LOG_BYTES:
            break
        lines.append(line)
    error = chunk.error if chunk.error in _REASONS else ""
    return wire.LogChunk(chunk.number, tuple(lines), chunk.cursor_s, error)
