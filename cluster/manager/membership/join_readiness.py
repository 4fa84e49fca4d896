"""The last step of `strongroom join`: waiting until the new manager is listed as ready.

A manager writes a liveness record once it is serving, and that record makes it count as ready. It
is enough for the new manager to read its own record back. The read goes through a quorum, so all
other managers then see the record too.
"""

import asyncio
import contextlib
from typing import Final

from strongroom.cluster.control.operations.upgrade import live_managers
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.protocol.errors import ClusterError, Unavailable

READY_TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.05


async def wait_until_listed_ready(
    engine: Engine, manager_id: str, timeout_s: float = READY_TIMEOUT_S
) -> None:
    """Wait until the storage engine lists the manager `manager_id` as alive.

    Raises Unavailable after `timeout_s` seconds.
    """
    try:
        async with asyncio.timeout(timeout_s):
            while True:
                with contextlib.suppress(ClusterError):
                    if manager_id in live_managers(await engine.holders()):
                        return
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise Unavailable(
            f"this manager has joined, but is not listed as ready after {timeout_s:.0f} s; do not "
            "join again: see `strongroom status --admin-socket` and its log"
        ) from None
