"""Gives every test a time limit, so that a bug fails with stacks instead of hanging silently.

pytest-timeout sets an alarm, whose handler raises an exception in the test. Unlike its other
method, which ends the process, that lets the teardown stop the test's servers and mounts. This
plugin chooses the limit by folder, and closes three gaps:

- An event loop hands the exception to whichever task is running, and may then go on for ever.
- The main thread's stack shows only the event loop, and not what a task awaits.
- After a failure, pytest-timeout cancels the alarm, so a teardown or a rerun could hang.

Code that uses SIGALRM itself would cancel the limit, so test it in a subprocess. `--timeout N`
replaces all limits, and `--timeout 0` turns them off.
"""

import asyncio
import contextlib
import os
import signal
import sys
import traceback
from collections.abc import Generator, Iterator
from types import FrameType

import pytest

LIMITS_S = {
    "tests/unit/": 120,
    "tests/main_job/": 300,
    "tests/property/": 300,
    "tests/rules/": 300,
    "tests/simulated/": 300,
    "tests/vectors/": 120,
    "tests/servers/": 600,
    "tests/slow/": 600,
    "tests/site/": 600,
    "tests/processes/": 1800,
    "tests/search/": 3600,
    "tests/systems/": 3600,
    "tests/systems/year/": 3 * 3600,
    "tests/systems/machine/": 3 * 3600,
}
"""The limit for a test with its fixtures; the last match counts.

Outside `unit`, each is at least five times what the folder's slowest test needs on two busy cores.
"""
DEFAULT_LIMIT_S = 600
_SETTINGS = pytest.StashKey[object]()


class TimeLimitExceeded(pytest.fail.Exception, SystemExit):
    """Ends a test that hangs.

    An event loop passes on only SystemExit and KeyboardInterrupt. pytest tears down the remaining
    fixtures only after its own failure, or an `Exception`.
    """


def find_limit_s(test_id: str) -> int:
    matches = [limit_s for folder, limit_s in LIMITS_S.items() if test_id.startswith(folder)]
    return matches[-1] if matches else DEFAULT_LIMIT_S


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("timeout") is not None:
        return
    # With more random inputs, a property test takes longer in proportion.
    factor = max(1, int(os.environ.get("EXAMPLES") or 0) // 40)
    for item in items:
        if item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(find_limit_s(item.nodeid) * factor))


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item: pytest.Item, settings) -> Generator[None, bool, bool]:
    """Wrap the handler of the alarm that pytest-timeout sets."""
    result = yield
    item.stash[_SETTINGS] = settings
    fail = signal.getsignal(signal.SIGALRM)
    if not callable(fail):  # another method was chosen
        return result

    def end_test(number, frame) -> None:
        __tracebackhide__ = True
        try:
            fail(number, frame)  # prints the other threads' stacks; returns under a debugger
        except pytest.fail.Exception as failure:
            _print_task_stacks()
            # The cleanup may hang too, or the code under test may catch the exception.
            signal.setitimer(signal.ITIMER_REAL, settings.timeout)
            raise TimeLimitExceeded(failure.msg) from None

    signal.signal(signal.SIGALRM, end_test)
    return result


def _print_task_stacks() -> None:
    with contextlib.suppress(RuntimeError):  # no event loop runs
        for task in asyncio.all_tasks():
            stack = traceback.StackSummary.extract(_walk_awaits(task.get_coro()))
            sys.stderr.write(f"Stack of task {task.get_name()}:\n{''.join(stack.format())}")


def _walk_awaits(coroutine) -> Iterator[tuple[FrameType, int]]:
    """Yield the frames of a coroutine and all that it awaits. `Task.get_stack` has only one."""
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame, frame.f_lineno
        coroutine = coroutine.cr_await


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    _restart_if_cancelled(item)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    _restart_if_cancelled(item)


def _restart_if_cancelled(item: pytest.Item) -> None:
    if _SETTINGS in item.stash and signal.getitimer(signal.ITIMER_REAL)[0] == 0:
        item.config.hook.pytest_timeout_set_timer(item=item, settings=item.stash[_SETTINGS])
