"""Suspends a process, and waits until all its threads have stopped."""

import os
import signal
import time
from pathlib import Path

POLL_S = 0.001
TIMEOUT_S = 60.0
STOPPED = frozenset("TtDZX")
"""The thread states in /proc that count as stopped. A thread in D stops when its call returns."""


def freeze_process(pid: int) -> None:
    """Send SIGSTOP to a process, and wait until all its threads have stopped.

    SIGSTOP returns at once, while threads on other cores still run: a member that was only just
    signalled may serve one more read.

    Raises:
        ProcessLookupError: there is no such process.
    """
    os.kill(pid, signal.SIGSTOP)
    deadline_s = time.monotonic() + TIMEOUT_S  # `wait_until` is in a module that imports this one
    while not all(state in STOPPED for state in _read_thread_states(pid)):
        assert time.monotonic() < deadline_s, f"process {pid} does not stop"
        time.sleep(POLL_S)


def _read_thread_states(pid: int) -> list[str]:
    states: list[str] = []
    for task in Path(f"/proc/{pid}/task").glob("*/stat"):
        try:
            stat = task.read_text()
        except FileNotFoundError, ProcessLookupError:
            continue
        # The name in parentheses may itself hold spaces and parentheses.
        states.append(stat.rpartition(")")[2].split()[0])
    return states
