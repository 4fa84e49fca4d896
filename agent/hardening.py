"""Protects the agent's memory from core dumps, debuggers and swap.

Every secret value passes through the agent's process, so a core dump or swapping could write
secrets to disk. This module also raises the process's limit on open files.

Locking memory may be forbidden inside a container. In that case the agent still runs, and its
status reports the weakness. Standard library only.
"""

import resource

from strongroom.agent import linux
from strongroom.cluster.host import memory
from strongroom.cluster.host.checks import Check, Strength


def harden_process() -> tuple[Check, ...]:
    """Disable core dumps and debugging, and lock memory. Return which of the steps succeeded."""
    # Each service needs two descriptors. The usual soft limit, 1,024, exists for select() only.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    return (_forbid_dumps(), _lock_memory())


def _forbid_dumps() -> Check:
    # The hard limit is 1 byte, which prevents dumps as well as 0 does. The commands that the agent
    # runs inherit it. They need a limit of 1 (`agent.programs.privileges` says why), and could not
    # raise it from 0.
    hard = resource.getrlimit(resource.RLIMIT_CORE)[1]
    resource.setrlimit(
        resource.RLIMIT_CORE, (0, 1 if hard == resource.RLIM_INFINITY else min(1, hard))
    )
    # Also prevents dumps through a piped core_pattern and ptrace by the same uid, and gives
    # /proc/PID/mem and environ to root.
    linux.prctl(linux.PR_SET_DUMPABLE, 0)
    return Check("core dumps", Strength.SECURE, "off; the process cannot be traced by its own uid")


def _lock_memory() -> Check:
    try:
        memory.lock_memory()
    except OSError as error:
        swap = "swap is active" if memory.active_swaps() else "no swap is active now"
        return Check("memory lock", Strength.WEAK, f"{error.strerror}; {swap}")
    return Check("memory lock", Strength.SECURE, "memory stays out of swap")
