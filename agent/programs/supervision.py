"""Waits for a child and forwards signals to it. Standard library only."""

import os
import signal
import time
from collections.abc import Sequence
from contextlib import suppress

from strongroom.agent.programs.launch import (
    Watch,
)

_FORWARDED = {
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGWINCH,
    signal.SIGCONT,
}
WAITED = _FORWARDED | {signal.SIGCHLD}
_SENT_BY_KERNEL = 0x80


def supervise(child: int, watches: Sequence[Watch] = ()) -> int:
    """Forward signals to `child` and reap children until it ends; return a shell's exit code.

    Block `WAITED` before the fork.
    """
    due_s = {watch: _now_s() + watch.period_s for watch in watches}
    while True:
        for watch in watches:
            if due_s[watch] <= _now_s():
                watch.look(child)
                due_s[watch] = _now_s() + watch.period_s
        if watches:
            received = signal.sigtimedwait(WAITED, max(0, min(due_s.values()) - _now_s()))
        else:
            received = signal.sigwaitinfo(WAITED)
        if received is None or received.si_signo not in WAITED:
            continue
        for watch in watches:
            watch.note_signal(received.si_signo)
        if received.si_signo == signal.SIGCHLD:
            status = reap(child)
            if status is not None:
                return exit_code(status)
        elif received.si_code != _SENT_BY_KERNEL:
            # The terminal has already sent its signals to the whole process group.
            with suppress(ProcessLookupError):
                os.kill(child, received.si_signo)


def exit_code(status: int) -> int:
    """Return a shell's exit code for a status of waitpid."""
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


def reap(child: int) -> int | None:
    """Reap all ended children (pid 1 inherits orphans); return the status of `child`, or None."""
    result = None
    with suppress(ChildProcessError):
        while True:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                break
            if pid == child:
                result = status
    return result


def _now_s() -> float:
    return time.monotonic()  # noqa: TID251  # only for timeouts; `cluster.system` loads slowly
