"""An adapter that implements the storage engine interface on raftos, for comparison only.

raftos can only set and read named values, and the adapter works around that where it can. It stores
all records in one value, so that a transaction is a single write. It also sends one write at a
time, because raftos loses responses to concurrent writes. Operations that cannot be built on raftos
raise `NotExpressible`.
"""

# ruff: noqa: ARG002  # the interface sets the arguments, including those raftos cannot use

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

from strongroom.cluster.engine import interface
from strongroom.lab.raftos.raftos_cluster import RaftosCluster

TIMEOUT_S = 8.0
_RETAINED_REQUESTS = 64
Stored = dict[str, Any]


class NotExpressible(Exception):  # noqa: N818  # a finding, no error
    """Raised for an engine operation that needs a feature that raftos lacks."""


class RaftosEngine:
    """An `Engine` that stores all its records in one named value of a raftos cluster."""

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
        """Apply `operations` atomically if all `compares` are true; see `Engine.transact`."""
        interface.check_transaction(request_id, compares, operations)
        if any(isinstance(compare, interface.StillElected) for compare in compares):
            raise NotExpressible("duties")

        def change(stored: Stored) -> interface.Outcome:
            revision = stored["requests"].get(request_id.hex())
            if revision is not None:
                return interface.Committed(revision) if revision else interface.CompareFailed(())
            current = [_entry(stored, compare.key) for compare in compares]
            if not all(map(_holds, compares, current, strict=True)):
                return interface.CompareFailed(tuple(current))
            return _apply(stored, request_id, operations)

        return await self._change_shielded(change)

    async def cancel(
        self, request_id: bytes
    ) -> interface.Committed | interface.Cancelled | interface.OutcomeUnknown:
        """Cancel a transaction unless it has already committed; see `Engine.cancel`."""
        interface.check_request_id(request_id)

        def change(stored: Stored) -> interface.Committed | interface.Cancelled:
            revision = stored["requests"].setdefault(request_id.hex(), 0)
            return interface.Committed(revision) if revision else interface.Cancelled()

        return await self._change_shielded(change)

    async def read(self, key: bytes, *, linearizable: bool = True) -> interface.Entry | None:
        """Return the entry for `key`, or None if the key does not exist.

        The entry may be stale, because a raftos leader replies without checking that it is still
        the leader.
        """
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
        """Return one page of the entries whose keys start with `prefix`; see `Engine.list_page`."""
        stored = await self._load()
        if at_revision not in {None, stored["revision"]}:
            raise NotExpressible("history")
        keys = sorted(bytes.fromhex(key) for key in stored["keys"])
        wanted = [key for key in keys if key.startswith(prefix) and key > (after or b"")]
        entries = [entry for key in wanted[:limit] if (entry := _entry(stored, key))]
        return interface.Page(tuple(entries), stored["revision"], len(wanted) > limit)

    def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[interface.WatchBatch]:
        """Raise `NotExpressible`, because raftos cannot watch for changes."""
        raise NotExpressible("a watch")

    async def barrier(self) -> int:
        """Return the store's revision as the raftos leader reports it, which may be stale."""
        revision: int = (await self._load())["revision"]
        return revision

    async def campaign(
        self, name: str, holder: str, ttl_s: float, *, take_over: bool = False
    ) -> interface.Leadership:
        """Raise `NotExpressible`: raftos cannot elect one manager to do a background job."""
        raise NotExpressible("duties")

    async def holders(self) -> dict[str, str]:
        """Raise `NotExpressible`, because raftos cannot elect a manager to hold a duty."""
        raise NotExpressible("duties")

    async def compact(self, revision: int) -> None:
        """Raise `NotExpressible`, because raftos has no revision history to compact."""
        raise NotExpressible("history")

    async def recover_space(self) -> None:
        """Raise `NotExpressible`, because raftos has no storage quota."""
        raise NotExpressible("a quota")

    async def status(self) -> interface.EngineStatus:
        """Raise `NotExpressible`, because raftos has no storage quota to report."""
        raise NotExpressible("a quota")

    async def close(self) -> None:
        """Do nothing, because this adapter owns no resources."""

    async def _load(self) -> Stored:
        async with asyncio.timeout(TIMEOUT_S):
            text = await self._cluster.get(self._name)
        stored: Stored = json.loads(text) if text else {"revision": 1, "keys": {}, "requests": {}}
        return stored

    async def _change_shielded[Result](
        self, change: Callable[[Stored], Result]
    ) -> Result | interface.OutcomeUnknown:
        """Modify the store with the function `change`, and return that function's result.

        The write is shielded: it continues even if the calling task is cancelled.
        """
        return await asyncio.shield(asyncio.create_task(self._change(change)))

    async def _change[Result](
        self, change: Callable[[Stored], Result]
    ) -> Result | interface.OutcomeUnknown:
        async with self._lock:
            try:
                stored = await self._load()
                before = json.dumps(stored)
                result = change(stored)
                for old in list(stored["requests"])[:-_RETAINED_REQUESTS]:
                    del stored["requests"][old]
                if json.dumps(stored) != before:
                    async with asyncio.timeout(TIMEOUT_S):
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
