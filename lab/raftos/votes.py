"""Checks whether a raftos node votes twice in one Raft term if it is restarted in between.

A second vote can give that term two leaders. This module simulates two candidates, which send vote
requests in raftos's UDP protocol. `etcd_votes.py` runs the same check against etcd.
"""

import asyncio
import json
import socket
from pathlib import Path
from typing import Any, cast

from strongroom.lab.machine.layout import HOST
from strongroom.lab.raftos.checks import LIMIT_S, Observed
from strongroom.lab.raftos.ports import reserve_port
from strongroom.lab.raftos.raftos_cluster import Node, command_line

TERM = 50
_NEVER_S = 1_000.0
"""A heartbeat period so long that the tested raftos node never starts an election itself."""


class Candidate(asyncio.DatagramProtocol):
    """A simulated raftos node that requests votes."""

    def __init__(self) -> None:
        self._replies: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self._transport: asyncio.DatagramTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.DatagramTransport", transport)

    def datagram_received(self, data: bytes, addr: object) -> None:  # noqa: ARG002
        self._replies.put_nowait(json.loads(data))

    @property
    def address(self) -> str:
        """The candidate's `host:port`, which is also its id in raftos."""
        assert self._transport is not None
        host, port = self._transport.get_extra_info("sockname")
        return f"{host}:{port}"

    async def request_vote(self, voter: int) -> bool:
        """Ask a raftos node for its vote, and return whether the vote is granted.

        `voter` is the node's port. raftos denies a vote by staying silent. To avoid waiting for a
        timeout, this method also sends a second, outdated request. raftos always replies to that.
        If this reply arrives first, the vote was denied.
        """
        for term in (TERM, TERM - 1):
            self._send(voter, term)
        reply = await self._replies.get()
        if reply["term"] == TERM and reply.get("vote_granted"):
            await self._replies.get()
            return True
        return False

    def close(self) -> None:
        """Close the socket."""
        if self._transport is not None:
            self._transport.close()

    def _send(self, voter: int, term: int) -> None:
        assert self._transport is not None
        request = {
            "type": "request_vote",
            "term": term,
            "candidate_id": self.address,
            "last_log_index": 0,
            "last_log_term": 0,
        }
        self._transport.sendto(json.dumps(request).encode(), (HOST, voter))


async def raftos_votes(python: Path, directory: Path) -> Observed:
    """Check whether a restart lets a raftos node vote twice in the same election.

    `python` is an interpreter that has raftos installed. Returns the vote counts from
    `count_votes`.
    """
    loop = asyncio.get_running_loop()
    candidates = [
        (await loop.create_datagram_endpoint(Candidate, local_addr=(HOST, 0)))[1] for _ in range(2)
    ]
    with reserve_port(socket.SOCK_DGRAM) as holder:
        _, port = holder.getsockname()
    peers = [candidate.address for candidate in candidates]
    words = command_line(python, f"{HOST}:{port}", peers, directory / "voter", _NEVER_S)
    voter = Node("voter", words, directory / "voter.log")
    try:
        async with asyncio.timeout(LIMIT_S):
            await voter.start()
            before = [await candidate.request_vote(port) for candidate in candidates]
            await voter.kill()
            await voter.start()
            after = [await candidates[1].request_vote(port)]
    finally:
        await voter.kill()
        for candidate in candidates:
            candidate.close()
    return count_votes(before, after)


def count_votes(before: list[bool], after: list[bool]) -> Observed:
    """Return two counts of a node's votes: before its restart, and in total.

    `before` says for each request before the restart whether the node granted its vote. `after`
    does the same for the later requests. A correct node votes only once in total.
    """
    return {
        f"candidates that have its vote of term {TERM}": sum(before),
        "after kill -9 and a restart": sum(before) + sum(after),
    }
