"""The interface through which a manager exchanges messages with one agent."""

from typing import Protocol

from strongroom.cluster.protocol import wire


class AgentConnection(Protocol):
    """A connection to one agent.

    The real implementation is a WebSocket in `api.routes_agent`, which this package cannot import.
    Tests use an in-memory implementation.
    """

    async def send(self, message: wire.FromManager) -> None:
        """Send a message; raises SessionExpired if the connection is closed."""
        ...

    async def receive(self) -> wire.FromAgent:
        """Return the next message.

        Raises SessionExpired if the connection is closed, MalformedMessage for undecodable bytes.
        """
        ...
