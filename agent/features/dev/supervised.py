"""Supervises a program of `strongroom dev` that has no pid namespace. Standard library only.

The supervisor adopts the program's orphans and ends them, as pid 1 of a namespace would. Otherwise
the server that `npm start` has started would outlive it.
"""

import os
import select
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent import linux
from strongroom.agent.programs.launch import FAILED_BEFORE_EXEC, Watch, complain
from strongroom.agent.programs.supervision import GRACE_S, WAITED, reap, supervise
from strongroom.cluster.host.tracebacks import report_uncaught

_POLL_S: Final = 0.05


def run_supervised(become_program: Callable[[], int], watches: Sequence[Watch]) -> int:
    """Run a program in a child until all its processes have ended; return its exit code."""
    with suppress(OSError):  # an emulator may refuse it; `strongroom dev` has warned of that
        linux.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, WAITED)
    child = os.fork()
    if child == 0:
        try:
            linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            os._exit(become_program())
        except OSError as error:
            complain(str(error))
        except Exception as error:  # noqa: BLE001  # the top level of this process
            report_uncaught(error)
        finally:
            os._exit(FAILED_BEFORE_EXEC)
    try:
        return supervise(child, watches)
    finally:
        _end_orphans(child)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _end_orphans(program: int) -> None:
    """Send each orphan SIGTERM once, and SIGKILL after the grace period."""
    children = Path("/proc/thread-self/children")
    terminated: set[int] = set()
    waited_s = 0.0
    with suppress(PermissionError):  # a process of another user, such as sudo
        while orphans := set(map(int, children.read_text().split())):
            for orphan in orphans:
                if waited_s >= GRACE_S:
                    os.kill(orphan, signal.SIGKILL)
                elif orphan not in terminated:
                    os.kill(orphan, signal.SIGTERM)
            terminated |= orphans
            select.select((), (), (), _POLL_S)
            waited_s += _POLL_S
            reap(program)
