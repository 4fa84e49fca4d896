"""The interface through which a manager exchanges messages with one agent."""

from typing import Protocol

from strongroom.cluster.protocol import wire


class AgentConnection(Protocol):
    """A connection to one agent.

    It is a Protocol, because its implementation is a WebSocket of `api.routes_agent`, in a layer
    above this one. Tests run sessions over a connection in memory.
    """

    async def send(self, message: wire.FromManager) -> None:
        """Send a message; raises SessionExpired if the connection is closed."""
        ...

    async def receive(self) -> wire.FromAgent:
        """Return the next message.

        Raises SessionExpired if the connection is closed, MalformedMessage for undecodable bytes.
        """
        ...
