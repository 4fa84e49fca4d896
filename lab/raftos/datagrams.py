"""A UDP relay that connects raftos nodes on loopback, and can simulate a network partition.

raftos recognises a peer by the address that its datagrams come from. So the relay gives each node a
separate socket for each peer. To the node, that socket appears to be the peer.
"""

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping
from functools import partial
from typing import Self

from strongroom.lab.machine.layout import HOST

Address = tuple[str, int]
RECEIVE_BYTES = 1 << 20


class _End(asyncio.DatagramProtocol):
    """Receives the datagrams that node `source` sends to node `target`, and has them relayed."""

    def __init__(self, relay: DatagramRelay, source: str, target: str) -> None:
        self._relay = relay
        self._route = (source, target)

    def datagram_received(self, data: bytes, addr: Address) -> None:  # noqa: ARG002
        self._relay.forward(*self._route, data)


class DatagramRelay:
    """Forwards datagrams between nodes, unless a partition separates them."""

    def __init__(self, nodes: Mapping[str, Address]) -> None:
        self._nodes = dict(nodes)
        self._ends: dict[tuple[str, str], asyncio.DatagramTransport] = {}
        self._cut: set[frozenset[str]] = set()
        self.lost: Counter[tuple[str, str]] = Counter()
        """The number of datagrams dropped since the partition began, by (source, target)."""

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        for source in self._nodes:
            for target in self._nodes:
                if source != target:
                    self._ends[source, target], _ = await loop.create_datagram_endpoint(
                        partial(_End, self, source, target), local_addr=(HOST, 0)
                    )
        return self

    async def __aexit__(self, *_: object) -> None:
        for end in self._ends.values():
            end.close()

    def address(self, source: str, target: str) -> str:
        """Return the `host:port` at which `source` reaches `target`."""
        host, port = self._ends[source, target].get_extra_info("sockname")
        return f"{host}:{port}"

    def cut(self, side: Collection[str], other: Collection[str]) -> None:
        """Silently drop all datagrams between two groups of nodes."""
        self._cut = {frozenset((a, b)) for a in side for b in other}
        self.lost.clear()

    def heal(self) -> None:
        """End the simulated network partition."""
        self._cut.clear()

    def forward(self, source: str, target: str, datagram: bytes) -> None:
        """Deliver a datagram from `source` to `target`, unless a partition separates the nodes.

        To be recognised, the datagram comes from the relay socket that represents `source`.
        """
        if frozenset((source, target)) in self._cut:
            self.lost[source, target] += 1
            return
        self._ends[target, source].sendto(datagram, self._nodes[target])
