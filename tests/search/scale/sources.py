"""An event loop in which each asyncio task can connect from its own source IP address.

A manager limits the unauthenticated requests from each address. So the thousands of agents in one
process connect from different addresses in 127.0.0.0/8. Every asyncio task that an agent starts
inherits the agent's address, without any change to the agent's code.
"""

from contextvars import ContextVar
from typing import Any, Final

import uvloop

_PER_BYTE: Final = 250
_FIRST: Final = 10
"""The lowest N for source addresses 127.N.x.y. The manager and other tests use a lower N."""

source_address: ContextVar[str] = ContextVar("source_address", default="")
"""The source IP address for the current asyncio task. If empty, the kernel chooses."""


class SourceLoop(uvloop.Loop):
    """An event loop that binds each outgoing connection to `source_address`."""

    # Any: it passes on whatever asyncio's own takes and returns.
    async def create_connection(self, *args: Any, **kwargs: Any) -> Any:
        """Open a connection from the IP address in the context variable `source_address`."""
        if (address := source_address.get()) and "sock" not in kwargs:
            kwargs.setdefault("local_addr", (address, 0))
        return await super().create_connection(*args, **kwargs)


def derive_loopback_address(number: int) -> str:
    """Return a loopback IP address that is unique to the non-negative integer `number`."""
    high, low = divmod(number, _PER_BYTE)
    higher, high = divmod(high, _PER_BYTE)
    return f"127.{_FIRST + higher}.{high + 1}.{low + 1}"
