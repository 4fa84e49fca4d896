"""Adds simulated agents to a cluster through the join API, each with its own private key.

A manager slows an IP address down to five requests per second after its first fifty requests. To
avoid that, the joining clients keep changing their source address.

Keys and certificates are saved in the real agent's format.
"""

import asyncio
from base64 import b64encode
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from strongroom.agent.membership.identity import AgentIdentity, DataDirectory, check_leaf
from strongroom.agent.membership.joining import read_reply, save_new_identity
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.pki.trust_bundle import ProvenCluster, TrustBundle
from tests.search.scale.calls import Call, Caller
from tests.search.scale.sources import derive_loopback_address, source_address

CALLERS: Final = 16
"""The number of agents that join the cluster concurrently.

All joins share one CPU. With too many at once, a connection could stall for more than 5 s, and the
manager would close it.
"""
_PER_ADDRESS: Final = 40
_JOIN_ADDRESSES: Final = 2_000_000
"""The number of the first source address that is used for join requests.

`derive_loopback_address` turns such a number into an IP address. Lower numbers are reserved for
the agents' sessions.
"""
_ADDRESSES_OF_A_CALLER: Final = 1_000


async def join_all(
    managers: Sequence[str], tokens: Sequence[str], places: dict[str, Path], first: int = 0
) -> None:
    """Join agents to the cluster; `places` maps each agent's name to its data directory.

    `managers` has the addresses for join requests. Several clients share the work. Each has its own
    join token from `tokens`, because concurrent uses of one token would conflict in the store.

    The clients are numbered from `first`. Each number has its own range of source addresses.
    """
    token = JoinToken.parse(tokens[0])
    cluster = await asyncio.to_thread(ProvenCluster.prove, managers, token.root_digest)
    bundle = cluster.bundle
    waiting = iter(places.items())
    async with asyncio.TaskGroup() as group:
        for number, text in enumerate(tokens, first):
            addresses = number * _ADDRESSES_OF_A_CALLER
            joiner = _Joiner(managers[number % len(managers)], text, bundle, addresses)
            group.create_task(joiner.work(waiting))


class _Joiner:
    """A client that adds agents to the cluster, one after another, with one join token."""

    def __init__(self, endpoint: str, token: str, bundle: TrustBundle, number: int) -> None:
        self._endpoint = endpoint
        self._token = token
        self._digest = JoinToken.parse(token).root_digest
        self._bundle = bundle
        self._next_address = _JOIN_ADDRESSES + number
        self._left = 0
        self._caller: Caller | None = None

    async def work(self, waiting: Iterator[tuple[str, Path]]) -> None:
        """Take (name, data directory) pairs from `waiting`, and join an agent for each.

        All clients share this iterator, as a work queue.
        """
        for name, data_dir in waiting:
            await self._join(name, data_dir)
        if self._caller is not None:
            await self._caller.close()

    async def _join(self, name: str, data_dir: Path) -> None:
        data = DataDirectory(data_dir)
        data.prepare()
        pending = data.pending_request()
        request = {"token": self._token, "csr": b64encode(pending.csr).decode(), "name": name}
        caller = await self._ensure_connection()
        content = await caller.send(Call("POST", "/v1/join", msgspec.json.encode(request)))
        reply, bundle = read_reply(msgspec.json.decode(content))
        bundle.verify(self._digest)
        identity = AgentIdentity(
            name=name,
            id=check_leaf(reply.certificate_chain, pending.key, bundle),
            key=pending.key,
            chain=reply.certificate_chain,
            bundle=bundle,
            managers=reply.managers,
            join_addresses=reply.join_addresses,
        )
        save_new_identity(data, identity)

    async def _ensure_connection(self) -> Caller:
        if self._caller is None or self._left == 0:
            if self._caller is not None:
                await self._caller.close()
            source_address.set(derive_loopback_address(self._next_address))
            self._next_address, self._left = self._next_address + 1, _PER_ADDRESS
            context = client_context(self._bundle.control)
            self._caller = await Caller.connect(self._endpoint, context)
        self._left -= 1
        return self._caller
