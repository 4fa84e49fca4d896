"""Combines concurrent requests of many sessions into few writes.

A change that affects a thousand nodes wakes a thousand sessions. If each session wrote separately,
these writes would take most of the CPU time. So requests are queued, and workers write them in
batches. An idle worker does not wait for a full batch: it takes whatever is queued. Some
requests, such as acks, trickle in one at a time. For these, a worker can pause after each batch to
let more accumulate.

Urgent requests move to the front of the queue. If a batch skips the oldest request, the next batch
is filled in order of arrival, so no request waits forever.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

MAX_CONCURRENT: Final = 2
"""The default number of concurrent batches: one being written, and one being prepared."""


@dataclass(frozen=True, slots=True, eq=False)
class _Request[T]:
    item: T
    key: Hashable
    touches: frozenset[str]
    done: asyncio.Future[None]


@dataclass(slots=True)
class Batcher[T]:
    """Queues items and passes them to the function `work` in batches.

    `work` returns an error or None for each item of a batch. If `work` raises an exception, all
    items of the batch fail with that exception. If the exception's type is in `retry_alone`, each
    item is retried separately instead.
    """

    work: Callable[[Sequence[T]], Awaitable[Sequence[Exception | None]]]
    max_keys: int
    """The maximum number of distinct records that the items of one batch may touch.

    An item that exceeds this limit by itself gets its own batch.
    """
    retry_alone: tuple[type[Exception], ...] = ()
    """The exception types after which each item of a failed batch is retried separately."""
    workers: int = MAX_CONCURRENT
    """The maximum number of concurrent batches."""
    rest_s: float = 0.0
    """How long a worker rests between batches, to let more items accumulate.

    It does not rest after a full batch. Nor does it rest after a batch with a single item, so that
    a lone node is not slowed down.
    """
    is_urgent: Callable[[T], bool] = lambda _: False
    """A function that returns whether an item has priority. It is called anew for each batch."""
    _is_turn_of_oldest: bool = False
    """Whether the next batch ignores priorities, because the last batch skipped the oldest item."""
    _is_behind: bool = False
    """Whether the last batch had no room for all items."""
    _rest_ends: asyncio.Event = field(default_factory=asyncio.Event)
    _queue: list[_Request[T]] = field(default_factory=list)
    _active_keys: set[Hashable] = field(default_factory=set)
    _workers: set[asyncio.Task[None]] = field(default_factory=set)

    async def do(self, item: T, key: Hashable, touches: frozenset[str]) -> None:
        """Queue `item` and wait until it is processed. Raises the item's error if it fails.

        Items with the same `key` are processed one at a time, in order. Use this for items that
        change the same records, so that a retry cannot undo a later item.

        `touches` holds the ids of the records that the item uses. A batch may touch at most
        `max_keys` different records.
        """
        await self.do_all([(item, key, touches)])

    async def do_all(self, items: Iterable[tuple[T, Hashable, frozenset[str]]]) -> None:
        """Queue several (item, key, touches) tuples, and wait until all items are processed.

        See `do` for the tuple's parts. The first error is raised, and cancels the remaining items.
        """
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
        """Cut short the pause between batches, if an item with `key` is waiting in the queue."""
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
        """Remove the next batch from the queue and return it.

        Each request's `key` is marked as active, so that other requests with the same `key` must
        wait.
        """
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
        """Sort urgent requests to the front. Requests with the same `key` keep their order."""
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
