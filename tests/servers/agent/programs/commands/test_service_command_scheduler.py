"""The scheduler of commands: slow ones block no others, too many slow checks are stopped."""

import asyncio

import pytest

from strongroom.agent.programs.commands.service_command import MAX_CONCURRENT, CommandScheduler
from strongroom.cluster.protocol.errors import TooManyRequests
from tests.servers.agent.programs.services import sleeping

SHORT_S = 0.01


async def settled(tasks: list["asyncio.Task[None]"]) -> list[BaseException | None]:
    """Cancel what still runs; return how each ended."""
    for task in tasks:
        task.cancel()
    return await asyncio.gather(*tasks, return_exceptions=True)


async def until(count: int, began: list[int]) -> None:
    async with asyncio.timeout(60):
        while len(began) < count:  # noqa: ASYNC110  # nothing signals it
            await asyncio.sleep(SHORT_S)


@pytest.mark.threat("T-59")
async def test_commands_that_sleep_keep_nobody_from_beginning() -> None:
    """Five times as many as there are slots, none of which ends: the last one gets a slot too."""
    scheduler, began = CommandScheduler(slot_s=SHORT_S, max_slow_checks=1_000), []
    tasks = [asyncio.create_task(sleeping(scheduler, began, n)) for n in range(5 * MAX_CONCURRENT)]
    await until(len(tasks), began)
    assert began == list(range(len(tasks))), "the one that waits longest goes first"
    assert all(isinstance(end, asyncio.CancelledError) for end in await settled(tasks))


async def test_only_so_many_begin_at_once() -> None:
    scheduler, began = CommandScheduler(max_concurrent=2, slot_s=3600.0), []
    tasks = [asyncio.create_task(sleeping(scheduler, began, n)) for n in range(4)]
    await until(2, began)
    await asyncio.sleep(SHORT_S)
    assert began == [0, 1]
    tasks[0].cancel()
    await until(3, began)
    assert began == [0, 1, 2], "a slot that is free early goes to the next command"
    await settled(tasks)


async def test_of_too_many_slow_checks_the_longest_ends_and_no_reaction_does() -> None:
    scheduler, began = CommandScheduler(max_concurrent=1, max_slow_checks=2, slot_s=SHORT_S), []
    reaction = asyncio.create_task(sleeping(scheduler, began, 0, is_check=False))
    await until(1, began)
    checks = [asyncio.create_task(sleeping(scheduler, began, n)) for n in range(1, 5)]
    await until(5, began)
    with pytest.raises(TooManyRequests):
        await checks[0]
    with pytest.raises(TooManyRequests):
        await checks[1]
    assert not any(task.done() for task in (reaction, *checks[2:]))
    ends = await settled([reaction, *checks[2:]])
    assert all(isinstance(end, asyncio.CancelledError) for end in ends)


async def test_timeout_within_a_slot_is_passed_on() -> None:
    scheduler = CommandScheduler()
    with pytest.raises(TimeoutError):
        async with scheduler.slot(is_check=True), asyncio.timeout(SHORT_S):
            await asyncio.Event().wait()
    async with scheduler.slot(is_check=True):
        pass
