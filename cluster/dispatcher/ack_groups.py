"""Delays the acknowledgements (acks) of a group of nodes, so that one write stores them all.

Receipts that were written together share one record. Storing an ack rewrites that record, and every
manager must then load it again. That is too expensive to do for each node. So acks wait until the
whole group has responded, but for at most `WAIT_S` seconds.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.protocol.ids import NodeId

WAIT_S: Final = 0.1
FEWEST: Final = 8
"""The minimum number of nodes for which acks are collected and then stored in one write."""


@dataclass(slots=True, eq=False)
class _Group:
    missing: int
    is_over: asyncio.Event = field(default_factory=asyncio.Event)
    timer: asyncio.TimerHandle | None = None


class AckGroups:
    """Tracks the groups of nodes whose next acks are written together."""

    def __init__(self) -> None:
        self._groups: dict[NodeId, _Group] = {}

    def expect(self, nodes: Collection[NodeId]) -> None:
        """Expect an ack from each of `nodes`, and arrange to store these acks in one write.

        Call this after writing the nodes' receipts together. It has no effect for fewer than
        `FEWEST` nodes.
        """
        new = {node_id for node_id in nodes if node_id not in self._groups}
        if len(new) >= FEWEST:
            self._groups |= dict.fromkeys(new, _Group(len(new)))

    def end_wait(self, node_id: NodeId) -> None:
        """Stop delaying the acks of the node's group, so that the node's session can continue."""
        if (group := self._groups.pop(node_id, None)) is not None:
            group.is_over.set()

    async def wait(self, node_id: NodeId) -> None:
        """Wait until the other nodes of this node's group have acked, or for `WAIT_S` at most."""
        group = self._groups.get(node_id)
        if group is None:
            return
        loop = asyncio.get_running_loop()
        group.missing -= 1
        if not group.missing:
            # Not at once: the last ack must be queued together with those that waited.
            loop.call_soon(group.is_over.set)
        elif group.timer is None:
            group.timer = loop.call_later(WAIT_S, group.is_over.set)
        try:
            await group.is_over.wait()
        finally:
            if self._groups.get(node_id) is group:
                del self._groups[node_id]
