"""Batches: concurrent requests share a write, each gets its own result, none waits for ever."""

import asyncio
from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from strongroom.cluster.dispatcher.batcher import MAX_CONCURRENT, Batcher
from strongroom.cluster.protocol.errors import PermissionDenied, StaleVersion, Unavailable


class Work:
    """A fake batch handler that records its batches, and can refuse items, fail or block."""

    def __init__(self, *refused: str) -> None:
        self.batches: list[list[str]] = []
        self.refused = refused
        self.fails_with: BaseException | None = None
        self.flowing = asyncio.Event()
        self.flowing.set()

    async def __call__(self, items: Sequence[str]) -> Sequence[Exception | None]:
        self.batches.append(list(items))
        await self.flowing.wait()
        if self.fails_with is not None:
            raise self.fails_with
        return [PermissionDenied() if item in self.refused else None for item in items]


async def submit_all(batcher: Batcher[str], *items: str) -> list[BaseException | None]:
    """Submit the items to the batcher concurrently; return each one's exception, or None on
    success.
    """
    requests = (batcher.do(item, item, frozenset({item})) for item in items)
    return await asyncio.gather(*requests, return_exceptions=True)


async def test_concurrent_items_share_one_batch() -> None:
    work = Work()
    assert await submit_all(Batcher(work, 10), "a", "b", "c") == [None] * 3
    assert work.batches == [["a", "b", "c"]]


async def test_batch_size_limit_counts_a_record_shared_by_several_items_once() -> None:
    work = Work()
    await submit_all(Batcher(work, 2), "a", "b", "c")
    assert work.batches == [["a", "b"], ["c"]]
    batcher = Batcher(work, 3)
    work.batches.clear()
    shared = (batcher.do(item, item, frozenset({item, "service"})) for item in ("a", "b", "c"))
    await asyncio.gather(*shared)
    assert work.batches == [["a", "b"], ["c"]]


async def test_oversized_item_gets_its_own_batch() -> None:
    work = Work()
    batcher = Batcher(work, 2)
    large = batcher.do("large", "large", frozenset("xyz"))
    await asyncio.gather(batcher.do("a", "a", frozenset("a")), large)
    assert work.batches == [["a"], ["large"]]


async def test_items_with_the_same_key_go_into_separate_batches() -> None:
    work = Work()
    batcher = Batcher(work, 10)
    keys = {"first": "node", "second": "node", "other": "other"}
    await asyncio.gather(*(batcher.do(i, k, frozenset({i})) for i, k in keys.items()))
    assert work.batches == [["first", "other"], ["second"]]


async def yield_to_loop(number: int = 20) -> None:
    for _ in range(number):
        await asyncio.sleep(0)


async def test_item_waits_while_a_batch_with_its_key_is_running() -> None:
    """Items with the same key, such as one node's requests, must be handled in order. If they ran
    in concurrent batches, a later item could overtake an earlier one.
    """
    work = Work()
    batcher = Batcher(work, 1)
    work.flowing.clear()
    requests = [
        asyncio.create_task(batcher.do(item, key, frozenset({item})))
        for item, key in {"first": "node", "second": "node", "third": "node", "other": "o"}.items()
    ]
    await yield_to_loop()
    assert work.batches == [["first"], ["other"]]
    work.flowing.set()
    await asyncio.gather(*requests)
    assert work.batches == [["first"], ["other"], ["second"], ["third"]]


@pytest.mark.parametrize("failure", [Unavailable("no quorum"), asyncio.CancelledError()])
async def test_item_is_processed_after_an_earlier_item_with_its_key_fails(
    failure: BaseException,
) -> None:
    batches: list[list[str]] = []
    flowing = asyncio.Event()

    async def work(items: Sequence[str]) -> Sequence[Exception | None]:
        batches.append(list(items))
        await flowing.wait()
        if "first" in items:
            raise failure
        return [None] * len(items)

    batcher = Batcher(work, 1)
    first = asyncio.create_task(batcher.do("first", "node", frozenset({"first"})))
    await yield_to_loop()
    second = asyncio.create_task(batcher.do("second", "node", frozenset({"second"})))
    await yield_to_loop()
    assert batches == [["first"]]
    flowing.set()
    await asyncio.wait([first])
    assert first.cancelled() or first.exception() is failure
    async with asyncio.timeout(30):
        await second
    assert batches == [["first"], ["second"]]


async def test_each_item_of_a_batch_gets_its_own_result() -> None:
    first, second = await submit_all(Batcher(Work("a"), 10), "a", "b")
    assert isinstance(first, PermissionDenied)
    assert second is None


async def test_batch_failure_fails_all_its_items_but_no_later_batch() -> None:
    work = Work()
    batcher = Batcher(work, 2)
    work.fails_with = Unavailable("no quorum")
    assert [type(result) for result in await submit_all(batcher, "a", "b")] == [Unavailable] * 2
    work.fails_with = None
    assert await submit_all(batcher, "a") == [None]


async def test_batch_with_a_conflict_is_retried_item_by_item() -> None:
    batches: list[list[str]] = []

    async def work(items: Sequence[str]) -> Sequence[Exception | None]:
        batches.append(list(items))
        if "restless" in items:
            raise StaleVersion
        return [PermissionDenied() if item == "denied" else None for item in items]

    batcher = Batcher(work, 10, (StaleVersion,))
    wrong = await submit_all(batcher, "a", "restless", "denied")
    assert [type(result) for result in wrong] == [type(None), StaleVersion, PermissionDenied]
    assert batches == [["a", "restless", "denied"], ["a"], ["restless"], ["denied"]]


async def test_cancelled_item_is_skipped_and_the_others_are_processed() -> None:
    work = Work()
    batcher = Batcher(work, 1)
    work.flowing.clear()
    busy = [asyncio.create_task(batcher.do(f"{n}", n, frozenset({str(n)}))) for n in range(9)]
    for _ in range(20):
        await asyncio.sleep(0)
    assert len(work.batches) == MAX_CONCURRENT
    busy[0].cancel()
    busy[-1].cancel()
    await asyncio.sleep(0)
    work.flowing.set()
    results = await asyncio.gather(*busy, return_exceptions=True)
    assert results[1:-1] == [None] * 7
    assert ["8"] not in work.batches
    assert len(work.batches) == 8


async def test_number_of_concurrent_batches_is_limited() -> None:
    work = Work()
    batcher = Batcher(work, 1)
    work.flowing.clear()
    requests = asyncio.create_task(submit_all(batcher, *(str(number) for number in range(9))))
    for _ in range(20):
        await asyncio.sleep(0)
    assert len(work.batches) == MAX_CONCURRENT
    work.flowing.set()
    assert await requests == [None] * 9


async def test_worker_pauses_only_after_a_batch_of_several_items() -> None:
    work = Work()
    batcher = Batcher(work, 10, workers=1, rest_s=3_600)
    for item in ("a", "b"):
        await submit_all(batcher, item)
    await submit_all(batcher, "c", "d")
    later = asyncio.create_task(submit_all(batcher, "e"))
    await yield_to_loop()
    assert work.batches == [["a"], ["b"], ["c", "d"]]
    later.cancel()


async def test_cancelled_worker_cancels_its_waiting_caller() -> None:
    work = Work()
    batcher = Batcher(work, 2)
    work.fails_with = asyncio.CancelledError()
    with pytest.raises(asyncio.CancelledError):
        await batcher.do("a", "a", frozenset("a"))


async def succeed_at_once(items: Sequence[str]) -> Sequence[Exception | None]:
    """Report success for every item in a batch, without yielding to the event loop."""
    return [None] * len(items)


async def count_stuck_items(turns: Sequence[int]) -> int:
    """Submit items to a new batcher at staggered times, and return how many it never completes.

    Each number in `turns` is one item's delay, in iterations of the event loop.
    """
    batcher = Batcher(succeed_at_once, 10)

    async def ask(number: int, after: int) -> None:
        for _ in range(after):
            await asyncio.sleep(0)
        await batcher.do(str(number), number, frozenset({str(number)}))

    requests = [asyncio.create_task(ask(number, after)) for number, after in enumerate(turns)]
    for _ in range(max(turns, default=0) + 10):
        await asyncio.sleep(0)
    waiting = [task for task in requests if not task.done()]
    for task in waiting:
        task.cancel()
    await asyncio.gather(*requests, return_exceptions=True)
    return len(waiting)


async def test_item_submitted_while_the_last_workers_exit_is_processed() -> None:
    batcher = Batcher(succeed_at_once, 10)
    late: list[asyncio.Task[None]] = []

    async def ask(item: str) -> None:
        await batcher.do(item, item, frozenset({item}))

    def ask_late() -> None:
        late.append(asyncio.create_task(ask("late")))

    early = [asyncio.create_task(ask(str(number))) for number in range(MAX_CONCURRENT)]
    asyncio.get_running_loop().call_soon(ask_late)
    await asyncio.gather(*early)
    for _ in range(10):
        await asyncio.sleep(0)
    assert late[0].done()


@settings(max_examples=40)
@given(st.lists(st.integers(0, 6), max_size=12))
def test_every_item_is_processed_whenever_it_is_submitted(turns: list[int]) -> None:
    assert asyncio.run(count_stuck_items(turns)) == 0


async def test_worker_cancelled_before_it_starts_does_not_block_the_queue() -> None:
    batcher = Batcher(succeed_at_once, 10)
    requests = asyncio.create_task(batcher.do("a", "a", frozenset("a")))
    await asyncio.sleep(0)
    (worker,) = (task for task in asyncio.all_tasks() if task.get_name() == "batcher")
    worker.cancel()
    await asyncio.sleep(0)
    assert await submit_all(batcher, "b") == [None]
    await requests


async def test_urgent_and_normal_items_alternate() -> None:
    work = Work()
    await submit_all(Batcher(work, 1, workers=1, is_urgent=str.isupper), *"abcXYZ")
    assert work.batches == [[item] for item in "XaYbZc"]


async def test_urgent_item_does_not_overtake_an_item_with_the_same_key() -> None:
    work = Work()
    batcher = Batcher(work, 1, workers=1, is_urgent=str.isupper)
    keys = {"a": "other", "b": "node", "X": "node"}
    await batcher.do_all((item, key, frozenset(item)) for item, key in keys.items())
    assert work.batches == [["b"], ["a"], ["X"]]


async def test_pause_between_batches_is_skipped_on_request_or_if_there_is_a_backlog():
    work = Work()
    batcher = Batcher(work, 2, workers=1, rest_s=3_600)
    await asyncio.wait_for(submit_all(batcher, *"abcd"), 20)
    later = asyncio.create_task(submit_all(batcher, "e"))
    await yield_to_loop()
    batcher.end_rest_for("other")
    await yield_to_loop()
    assert not later.done()
    batcher.end_rest_for("e")
    await asyncio.wait_for(later, 20)
