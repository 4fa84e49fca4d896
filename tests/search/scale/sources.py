"""An event loop that gives each task's connections their own source address.

A manager limits the unauthenticated requests from each address. So the thousands of agents in one
process connect from different addresses in 127.0.0.0/8. Every task that an agent starts inherits
its address, without any change to the agent's code.
"""

from contextvars import ContextVar
from typing import Any, Final

import uvloop

_PER_BYTE: Final = 250
_FIRST: Final = 10
"""The second byte of the first address; the manager and other tests use lower addresses."""

source_address: ContextVar[str] = ContextVar("source_address", default="")
"""The source address of this task's connections; if empty, the kernel chooses."""


class SourceLoop(uvloop.Loop):
    """An event loop that binds each outgoing connection to `source_address`."""

    # Any: it passes on whatever asyncio's own takes and returns.
    async def create_connection(self, *args: Any, **kwargs: Any) -> Any:
        """Connect from the task's own address."""
        if (address := source_address.get()) and "sock" not in kwargs:
            kwargs.setdefault("local_addr", (address, 0))
        return await super().create_connection(*args, **kwargs)


def address_of(number: int) -> str:
    """Return a distinct loopback address for each number from 0."""
    high, low = divmod(number, _PER_BYTE)
    higher, high = divmod(high, _PER_BYTE)
    return f"127.{_FIRST + higher}.{high + 1}.{low + 1}"
