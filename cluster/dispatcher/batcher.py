"""Combines concurrent requests of many sessions into few writes.

A change that affects a thousand nodes wakes a thousand sessions. If each session wrote separately,
most of the processor time would go into waiting for a thousand writes. No request is delayed to
fill a batch: a free worker takes what is queued, even a single item. Where requests trickle in, as
acks do, a worker can rest after a batch of several items, so that the next ones share a write.

Urgent items pass the others, in every second batch at least. The batches between are filled in the
order of arrival, so no item waits for ever.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

T = TypeVar("T")

MAX_CONCURRENT: Final = 2
"""Concurrent batches: one that the store writes, and one in preparation."""


@dataclass(frozen=True, slots=True, eq=False)
class _Request(Generic[T]):
    item: T
    key: Hashable
    touches: frozenset[str]
    done: asyncio.Future[None]


@dataclass(slots=True)
class Batcher(Generic[T]):
    """Queues items and passes them to `work` in batches.

    `work` returns an error or None for each item of a batch. An exception that it raises applies to
    the whole batch, except for the types in `retry_alone`.
    """

    work: Callable[[Sequence[T]], Awaitable[Sequence[Exception | None]]]
    max_keys: int
    """The most distinct keys that one batch may touch. A larger item gets its own batch."""
    retry_alone: tuple[type[Exception], ...] = ()
    """Errors that a single item may cause for its whole batch: each item is then retried alone."""
    workers: int = MAX_CONCURRENT
    """The maximum number of concurrent batches."""
    rest_s: float = 0.0
    """How long a worker pauses after a batch, so that more items can gather.

    There is no pause after a full batch, nor after a single item: the next item may come from the
    same node, which waits for it.
    """
    is_urgent: Callable[[T], bool] = lambda _: False
    """Returns whether an item goes first. Called for each batch, because that can change."""
    _is_turn_of_oldest: bool = False
    """Whether the last batch skipped the oldest item, so that the next one ignores urgency."""
    _is_behind: bool = False
    """Whether the last batch had no room for all items."""
    _rest_ends: asyncio.Event = field(default_factory=asyncio.Event)
    _queue: list[_Request[T]] = field(default_factory=list)
    _active_keys: set[Hashable] = field(default_factory=set)
    _workers: set[asyncio.Task[None]] = field(default_factory=set)

    async def do(self, item: T, key: Hashable, touches: frozenset[str]) -> None:
        """Queue `item` and wait until it is processed, or raise its error.

        Items with the same `key` run one after the other, in the order of the calls: they change
        the same records, and a retried item must not undo a later one. `touches`: what counts
        towards the limit of a batch; a key that several items touch counts once.
        """
        await self.do_all([(item, key, touches)])

    async def do_all(self, items: Iterable[tuple[T, Hashable, frozenset[str]]]) -> None:
        """Queue several items at once, each as for `do`; the first error cancels the rest."""
        new_future = asyncio.get_running_loop().create_future
        requests = [_Request(*entry, new_future()) for entry in items]
        self._queue += requests
        self._start_worker()
        try:
            for request in requests:
                await request.done
        finally:
            for request in requests:
                request.done.cancel()

    def end_rest_for(self, key: Hashable) -> None:
        """End the workers' pause if an item with this key is queued."""
        if any(request.key == key for request in self._queue):
            self._rest_ends.set()

    def _start_worker(self) -> None:
        if len(self._workers) < self.workers:
            # It starts in the loop's next iteration, when other woken sessions have queued theirs.
            worker = asyncio.create_task(self._run_worker(), name="batcher")
            self._workers.add(worker)
            # For a task cancelled before its first step; a running one removes itself.
            worker.add_done_callback(self._workers.discard)

    async def _run_worker(self) -> None:
        try:
            await self._run_batches()
        finally:
            # Before the done callback: a new item must not rely on a worker that is ending.
            if (worker := asyncio.current_task()) is not None:
                self._workers.discard(worker)

    async def _run_batches(self) -> None:
        while batch := self._take_batch():
            self._rest_ends.clear()
            try:
                outcomes = await self._run_batch([request.item for request in batch])
            except BaseException:
                for request in batch:
                    request.done.cancel()
                raise
            finally:
                self._active_keys.difference_update(request.key for request in batch)
                if any(not request.done.done() for request in self._queue):
                    # Items with these keys were blocked, so other workers may have ended.
                    self._start_worker()
            for request, error in zip(batch, outcomes, strict=True):
                _finish(request.done, error)
            if self.rest_s and len(batch) > 1 and not self._is_behind:
                with suppress(TimeoutError):
                    async with asyncio.timeout(self.rest_s):
                        await self._rest_ends.wait()

    async def _run_batch(self, items: Sequence[T]) -> Sequence[Exception | None]:
        try:
            return await self.work(items)
        except Exception as error:  # noqa: BLE001  # `do` raises it again for each item
            if len(items) == 1 or not isinstance(error, self.retry_alone):
                return [error] * len(items)
        async with asyncio.TaskGroup() as group:
            each = [group.create_task(self._run_batch([item])) for item in items]
        return [outcome for task in each for outcome in task.result()]

    def _take_batch(self) -> list[_Request[T]]:
        """Remove the next batch from the queue, and mark its keys as active."""
        self._queue = [queued for queued in self._queue if not queued.done.done()]  # else cancelled
        free = [queued for queued in self._queue if queued.key not in self._active_keys]
        batch: list[_Request[T]] = []
        touched: set[str] = set()
        self._is_behind = False
        for request in free if self._is_turn_of_oldest else self._sort_urgent_first(free):
            if request.key in self._active_keys:
                continue
            if batch and len(touched) + len(request.touches - touched) > self.max_keys:
                self._is_behind = True
                break
            batch.append(request)
            self._active_keys.add(request.key)
            touched |= request.touches
        taken = set(batch)
        self._is_turn_of_oldest = bool(free) and free[0] not in taken
        self._queue = [queued for queued in self._queue if queued not in taken]
        return batch

    def _sort_urgent_first(self, requests: list[_Request[T]]) -> list[_Request[T]]:
        """Return the requests with the urgent ones first, in their order within each key."""
        keys = {request.key for request in requests if self.is_urgent(request.item)}
        return sorted(requests, key=lambda request: request.key not in keys) if keys else requests


def _finish(done: asyncio.Future[None], error: Exception | None) -> None:
    if done.done():
        return
    if error is None:
        done.set_result(None)
    else:
        done.set_exception(error)
        done.exception()  # marks it as retrieved: the caller may be gone
