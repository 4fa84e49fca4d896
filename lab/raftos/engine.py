"""The engine interface over raftos, as far as raftos can do it: set and read the value of a name.

Generous to raftos on purpose: the whole store is one value, so that a transaction over several keys
is one write, and writes wait for each other here, because raftos loses answers when they do not.
What is left is what no code around it can make up: `NotExpressible` says what that is. Never used
by the product.
"""

# ruff: noqa: ARG002  # the interface sets the arguments, including those raftos cannot use

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, TypeVar

from strongroom.cluster.engine import interface
from strongroom.lab.raftos.raftos_cluster import RaftosCluster

GIVE_UP_S = 8.0
_KEPT_REQUESTS = 64
Stored = dict[str, Any]
Result = TypeVar("Result")


class NotExpressible(Exception):  # noqa: N818  # a finding, no error
    """raftos has nothing that this could be made of."""


class RaftosEngine:
    """An `Engine` in one name of a cluster of raftos."""

    def __init__(self, cluster: RaftosCluster, name: str) -> None:
        self._cluster = cluster
        self._name = name
        self._lock = asyncio.Lock()

    async def transact(
        self,
        request_id: bytes,
        compares: Sequence[interface.Compare],
        operations: Sequence[interface.Operation],
    ) -> interface.Outcome:
        """See `Engine.transact`."""
        interface.check_transaction(request_id, compares, operations)
        if any(isinstance(compare, interface.StillElected) for compare in compares):
            raise NotExpressible("duties")

        def change(stored: Stored) -> interface.Outcome:
            settled = stored["requests"].get(request_id.hex())
            if settled is not None:
                return interface.Committed(settled) if settled else interface.CompareFailed(())
            current = [_entry(stored, compare.key) for compare in compares]
            if not all(map(_holds, compares, current)):
                return interface.CompareFailed(tuple(current))
            return _apply(stored, request_id, operations)

        return await self._settle(change)

    async def cancel(
        self, request_id: bytes
    ) -> interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        """See `Engine.cancel`."""
        interface.check_request_id(request_id)

        def change(stored: Stored) -> interface.Committed | interface.Cancelled:
            settled = stored["requests"].setdefault(request_id.hex(), 0)
            return interface.Committed(settled) if settled else interface.Cancelled()

        return await self._settle(change)

    async def read(self, key: bytes, *, linearizable: bool = True) -> interface.Entry | None:
        """See `Engine.read`. What leads says what it has, whether it still leads or not."""
        interface.check_key(key)
        return _entry(await self._load(), key)

    async def list_page(
        self,
        prefix: bytes,
        *,
        after: bytes | None = None,
        at_revision: int | None = None,
        limit: int = interface.PAGE_SIZE,
        linearizable: bool = True,
    ) -> interface.Page:
        """See `Engine.list_page`."""
        stored = await self._load()
        if at_revision not in {None, stored["revision"]}:
            raise NotExpressible("history")
        keys = sorted(bytes.fromhex(key) for key in stored["keys"])
        wanted = [key for key in keys if key.startswith(prefix) and key > (after or b"")]
        entries = [entry for key in wanted[:limit] if (entry := _entry(stored, key))]
        return interface.Page(tuple(entries), stored["revision"], len(wanted) > limit)

    def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[interface.WatchBatch]:
        """See `Engine.watch`."""
        raise NotExpressible("a watch")

    async def barrier(self) -> int:
        """See `Engine.barrier`: as `read`, no more than what the leader has."""
        revision: int = (await self._load())["revision"]
        return revision

    async def campaign(
        self, name: str, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> interface.Leadership:
        """See `Engine.campaign`."""
        raise NotExpressible("duties")

    async def holders(self) -> dict[str, str]:
        """See `Engine.holders`."""
        raise NotExpressible("duties")

    async def compact(self, revision: int) -> None:
        """See `Engine.compact`."""
        raise NotExpressible("history")

    async def recover_space(self) -> None:
        """See `Engine.recover_space`."""
        raise NotExpressible("a quota")

    async def status(self) -> interface.EngineStatus:
        """See `Engine.status`."""
        raise NotExpressible("a quota")

    async def close(self) -> None:
        """See `Engine.close`."""

    async def _load(self) -> Stored:
        async with asyncio.timeout(GIVE_UP_S):
            text = await self._cluster.get(self._name)
        stored: Stored = json.loads(text) if text else {"revision": 1, "keys": {}, "requests": {}}
        return stored

    async def _settle(
        self, change: Callable[[Stored], Result]
    ) -> Result | interface.OutcomeUnknown:
        """Change what is stored, one at a time even if who asked goes away meanwhile."""
        return await asyncio.shield(asyncio.create_task(self._change(change)))

    async def _change(
        self, change: Callable[[Stored], Result]
    ) -> Result | interface.OutcomeUnknown:
        async with self._lock:
            try:
                stored = await self._load()
                before = json.dumps(stored)
                result = change(stored)
                for old in list(stored["requests"])[:-_KEPT_REQUESTS]:
                    del stored["requests"][old]
                if json.dumps(stored) != before:
                    async with asyncio.timeout(GIVE_UP_S):
                        await self._cluster.put(self._name, json.dumps(stored))
            except TimeoutError:
                return interface.OutcomeUnknown("raftos does not answer")
        return result


def _entry(stored: Stored, key: bytes) -> interface.Entry | None:
    found = stored["keys"].get(key.hex())
    return interface.Entry(key, bytes.fromhex(found[0]), found[1], found[2]) if found else None


def _holds(compare: interface.Compare, current: interface.Entry | None) -> bool:
    if isinstance(compare, interface.Absent):
        return current is None
    return current is not None and current.mod_revision == compare.mod_revision


def _apply(
    stored: Stored, request_id: bytes, operations: Sequence[interface.Operation]
) -> interface.Committed:
    stored["revision"] += 1
    revision = stored["revision"]
    for operation in operations:
        key = operation.key.hex()
        if isinstance(operation, interface.Put):
            created = stored["keys"].get(key, (b"", revision, 0))[1]
            stored["keys"][key] = [operation.value.hex(), created, revision]
        else:
            stored["keys"].pop(key, None)
    stored["requests"][request_id.hex()] = revision
    return interface.Committed(revision)
