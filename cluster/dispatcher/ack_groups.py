"""Collects the acks of nodes whose receipts were written together, so that they share a write.

Their receipts are in one record, which every write of an ack replaces and every manager takes in
again. Agents answer one by one, so the first acks wait for the last, but not longer than `WAIT_S`.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.protocol.ids import NodeId

WAIT_S: Final = 0.1
FEWEST: Final = 8
"""The acks of fewer nodes do not wait."""


@dataclass(slots=True, eq=False)
class _Group:
    missing: int
    is_over: asyncio.Event = field(default_factory=asyncio.Event)
    timer: asyncio.TimerHandle | None = None


class AckGroups:
    """The nodes of one manager whose next ack waits for others."""

    def __init__(self) -> None:
        self._groups: dict[NodeId, _Group] = {}

    def expect(self, nodes: Collection[NodeId]) -> None:
        """Note the nodes that one write has issued receipts to."""
        new = {node_id for node_id in nodes if node_id not in self._groups}
        if len(new) >= FEWEST:
            self._groups |= dict.fromkeys(new, _Group(len(new)))

    def end_wait(self, node_id: NodeId) -> None:
        """Let the acks of a node's group go on: its session sends nothing while one waits."""
        if (group := self._groups.pop(node_id, None)) is not None:
            group.is_over.set()

    async def wait(self, node_id: NodeId) -> None:
        """Return when a node's ack should be written."""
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
