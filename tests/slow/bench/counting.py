"""Counts an operation's storage requests, encryptions and function calls.

Unlike times, these counts are the same on every machine.
"""

import inspect
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType, FrameType

import strongroom.cluster
from strongroom.cluster.engine.interface import (
    Compare,
    Delete,
    Engine,
    Entry,
    Operation,
    Outcome,
    Page,
    Put,
    WatchBatch,
)
from strongroom.cluster.seal import aead

OURS = str(Path(strongroom.cluster.__file__).parent)
SEAL, OPEN = aead.Sealer.seal.__code__, aead.Opener.open.__code__
AWAITS = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


@dataclass
class Counts:
    """The storage requests and function calls made inside a `CountingEngine.counting` block."""

    transactions: int = 0
    operations: int = 0
    written_bytes: int = 0
    barriers: int = 0
    reads: int = 0
    """The number of entries that were read or listed, without those that a watch delivered."""
    calls: Counter[CodeType] = field(default_factory=Counter, repr=False)
    """Calls of the manager's functions in this thread; each step of a generator counts as one.

    A coroutine counts once. How often it is resumed depends on the machine: a writer waits for the
    view only if the engine's writing thread finishes before its reading thread.
    """

    @property
    def sealed(self) -> int:
        """The number of records that were encrypted."""
        return self.calls[SEAL]

    @property
    def opened(self) -> int:
        """The number of records that were decrypted."""
        return self.calls[OPEN]

    @property
    def work(self) -> int:
        """The total number of calls to the manager's functions."""
        return self.calls.total()


class CountingEngine:
    """A wrapper around a real storage engine that counts the requests to it."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.counts = Counts()

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def transact(
        self, request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
    ) -> Outcome:
        """Count the transaction, and forward it to the real storage engine.

        On a slow machine, the store may write one dummy byte while it waits for an up-to-date read.
        That write is not counted, so that the counts do not depend on the machine.
        """
        if not compares and [_count_bytes(write) - len(write.key) for write in operations] == [1]:
            return await self._engine.transact(request_id, compares, operations)
        self.counts.transactions += 1
        self.counts.operations += len(operations)
        self.counts.written_bytes += sum(map(_count_bytes, operations))
        return await self._engine.transact(request_id, compares, operations)

    async def barrier(self) -> int:
        self.counts.barriers += 1
        return await self._engine.barrier()

    async def read(self, key: bytes, *, linearizable: bool = True) -> Entry | None:
        self.counts.reads += 1
        return await self._engine.read(key, linearizable=linearizable)

    async def list_page(
        self,
        prefix: bytes,
        *,
        after: bytes | None = None,
        at_revision: int | None = None,
        limit: int = 1_000,
        linearizable: bool = True,
    ) -> Page:
        page = await self._engine.list_page(
            prefix, after=after, at_revision=at_revision, limit=limit, linearizable=linearizable
        )
        self.counts.reads += len(page.entries)
        return page

    async def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[WatchBatch]:
        async for batch in self._engine.watch(prefix, from_revision):
            yield batch

    @contextmanager
    def counting(self) -> Iterator[Counts]:
        """Yield a new `Counts`, which records the requests and calls made in the `with` block."""
        with count_calls(OURS) as self.counts:
            yield self.counts


@contextmanager
def count_calls(directory: str) -> Iterator[Counts]:
    """Yield a new `Counts`, which records the `with` block's calls of the code in `directory`."""
    counts = Counts()
    coroutines: set[FrameType] = set()

    def note(frame: FrameType, event: str, _: object) -> None:
        code = frame.f_code
        if event == "call" and code.co_filename.startswith(directory) and frame not in coroutines:
            counts.calls[code] += 1
            if code.co_flags & AWAITS:
                coroutines.add(frame)

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        yield counts
    finally:
        sys.setprofile(before)


def _count_bytes(operation: Operation) -> int:
    match operation:
        case Put(key, value):
            return len(key) + len(value)
        case Delete(key):
            return len(key)
