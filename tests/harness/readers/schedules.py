"""Forces the races between this thread, which plays the agent, and the readers.

On an idle machine, a change is usually complete before a reader wakes up, so an early event does no
harm. The schedules:

    interrupted   the agent loses the processor after each call that changes a name or a mode
    busy          it shares one processor with the readers and a busy loop, and yields to them
    free          the kernel decides
"""

import os
import random
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from tests.harness.readers import programs

SCHEDULES = ("interrupted", "busy", "free")
AGENT_NICE = -10
PAUSES_S = (0.0002, 0.001, 0.003, 0.01)
"""Pauses shorter and longer than the 5 ms for which chokidar ignores further events of a file."""
CHANGING_CALLS = (os.rename, os.replace, os.symlink, os.link, os.unlink, os.chmod, os.fchmod)


@contextmanager
def use_agent_priority() -> Iterator[None]:
    """Run the block with the nice value that the agent's systemd unit sets."""
    before = os.getpriority(os.PRIO_PROCESS, 0)
    os.setpriority(os.PRIO_PROCESS, 0, AGENT_NICE)
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, before)


@contextmanager
def apply_schedule(schedule: str, draws: random.Random) -> Iterator[None]:
    """Run the block under a CPU scheduling pattern from `SCHEDULES`, to provoke races."""

    def pause(_frame: object, event: str, function: object) -> None:
        if event == "c_return" and function in CHANGING_CALLS:
            time.sleep(draws.choice(PAUSES_S))

    with ExitStack() as stack:
        if schedule == "interrupted":
            stack.callback(sys.setprofile, sys.getprofile())
            sys.setprofile(pause)
        elif schedule == "busy":
            stack.enter_context(programs.run_on_core(["sh", "-c", "while :; do :; done"]))
            priority = os.sched_param(0)
            stack.callback(os.sched_setaffinity, 0, os.sched_getaffinity(0))
            stack.callback(os.sched_setscheduler, 0, os.sched_getscheduler(0), priority)
            os.sched_setaffinity(0, {programs.CORE})
            os.sched_setscheduler(0, os.SCHED_BATCH, priority)
        yield
