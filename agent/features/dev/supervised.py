"""Supervises a program that runs in `strongroom dev` without a pid namespace.

The supervisor adopts the program's orphaned processes and terminates them when the program exits,
as pid 1 of a namespace would. Otherwise a server started by `npm start`, for example, would outlive
npm. Standard library only.
"""

import os
import select
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux
from strongroom.agent.programs.launch import FAILED_BEFORE_EXEC, Watch, complain
from strongroom.agent.programs.supervision import GRACE_S, WAITED, reap, supervise
from strongroom.cluster.host.tracebacks import report_uncaught

_POLL_S: Final = 0.05


def run_supervised(become_program: Callable[[], int], watches: Sequence[Watch]) -> int:
    """Run a program in a child process, and return the program's exit code.

    The child calls `become_program`, which must exec the program. While the program runs, the
    parent repeats the checks in `watches`. Afterwards it terminates any processes that the program
    left behind.
    """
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
    """Terminate the processes that an exited program left behind. `program` is its pid.

    They get SIGTERM first, and SIGKILL after `GRACE_S` seconds.
    """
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
