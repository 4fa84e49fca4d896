"""The checks that run against both a raftos cluster and an etcd cluster.

Each check returns a dictionary of named observations.

A check cancels its pending writes after `timeout_s` seconds without a response. Pass a long timeout
if the writes should succeed. If they should hang, a few Raft election timeouts are enough.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Protocol

LIMIT_S = 240.0
"""The timeout for one complete check of a raftos or etcd cluster."""
TOGETHER = 5
LARGE_CHARACTERS = 70_000
SIDES = "sides that acknowledge a write"
Observed = dict[str, object]


class Cluster(Protocol):
    """The common interface through which the checks use a raftos or etcd cluster.

    The methods have no timeout, so the calling code must cancel a call that takes too long.
    """

    @property
    def nodes(self) -> Collection[str]:
        """The names of all nodes."""
        ...

    async def wait_for_leader(self) -> str:
        """Wait until there is a leader, and return its name."""
        ...

    async def put(self, key: str, value: str, among: Collection[str] = ()) -> str:
        """Set `key` to `value`, and return the name of the node that acknowledged the write.

        The write is sent to a node in `among`, or to any node if `among` is empty.
        """
        ...

    async def get(self, key: str) -> str | None:
        """Read the value of a key; return None if it has none."""
        ...

    async def wait_until_stable(self) -> None:
        """Return once all nodes follow one leader."""
        ...

    def cut(self, side: Collection[str], other: Collection[str]) -> None:
        """Block all traffic between two groups of nodes."""
        ...

    def heal(self) -> None:
        """End the partition that `cut` created."""
        ...


Start = Callable[[int], AbstractAsyncContextManager[Cluster]]


async def split(start: Start, timeout_s: float, *, goes_on: bool = False) -> Observed:
    """Split a four-node cluster into two halves, and try a write in each half.

    A majority needs three nodes, so neither write should be acknowledged. `start(n)` starts a
    cluster of n nodes.

    `goes_on` adds one more write after the halves are reconnected. Set it only if the cluster is
    known to recover, or that write will time out.

    Raises TimeoutError if a write was acknowledged, and the reconnected nodes do not follow one
    leader within `timeout_s` seconds.
    """
    async with start(4) as cluster, asyncio.timeout(LIMIT_S):
        leader = await cluster.wait_for_leader()
        side = [leader, next(name for name in cluster.nodes if name != leader)]
        other = [name for name in cluster.nodes if name not in side]
        cluster.cut(side, other)
        keys = {"written-on-one": side, "written-on-other": other}
        acknowledged = await _write_concurrently(cluster, keys, timeout_s)
        cluster.heal()
        if goes_on:
            await cluster.put("written-after", "value")
        if acknowledged:
            await asyncio.wait_for(cluster.wait_until_stable(), timeout_s)
        readable = [key for key in acknowledged if await cluster.get(key) is not None]
    return {
        "sides": f"{' '.join(side)} | {' '.join(other)}",
        SIDES: len(acknowledged),
        "acknowledged writes that are gone after healing": len(acknowledged) - len(readable),
        "a write after healing is acknowledged": True if goes_on else "not tried",
    }


async def together(start: Start, timeout_s: float) -> Observed:
    """Check how many of five simultaneous writes a healthy cluster acknowledges.

    `start(n)` starts a cluster of n nodes. Each write has a different key.
    """
    async with start(3) as cluster, asyncio.timeout(LIMIT_S):
        await cluster.put("before", "value")
        # All writes are sent before the relay forwards another message between the nodes.
        leader = [await cluster.wait_for_leader()]
        keys = {f"together-{number}": leader for number in range(TOGETHER)}
        acknowledged = await _write_concurrently(cluster, keys, timeout_s)
    return {f"acknowledged of {TOGETHER} writes at once": len(acknowledged)}


async def large(start: Start, timeout_s: float) -> Observed:
    """Check whether a cluster can store a value that is too large for one UDP datagram.

    `start(n)` starts a cluster of n nodes.
    """
    async with start(3) as cluster, asyncio.timeout(LIMIT_S):
        await cluster.put("small", "value")
        put = asyncio.create_task(cluster.put("large", "x" * LARGE_CHARACTERS))
        acknowledged = await _wait_for_writes({put}, timeout_s)
        stored = await cluster.get("large")
    return {
        f"a value of {LARGE_CHARACTERS} characters is acknowledged": bool(acknowledged),
        "it can be read": stored is not None,
    }


async def _write_concurrently(
    cluster: Cluster, keys: Mapping[str, Collection[str]], timeout_s: float
) -> list[str]:
    """Write all keys concurrently, and return the keys whose writes were acknowledged.

    `keys` maps each key to the nodes to which its write may be sent.
    """
    puts = {
        asyncio.create_task(cluster.put(key, "value", among)): key for key, among in keys.items()
    }
    return [puts[put] for put in await _wait_for_writes(set(puts), timeout_s)]


async def _wait_for_writes(
    puts: set[asyncio.Task[str]], timeout_s: float
) -> list[asyncio.Task[str]]:
    """Wait for the writes in `puts`, and return those that the cluster acknowledged.

    After `timeout_s` seconds without progress, the remaining writes are cancelled.
    """
    ended: set[asyncio.Task[str]] = set()
    pending = puts
    while pending:
        done, pending = await asyncio.wait(
            pending, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
        )
        ended |= done
        if not done:
            break
    for put in pending:
        put.cancel()
    if pending:
        await asyncio.wait(pending)
    return [put for put in puts if put in ended and put.result()]
