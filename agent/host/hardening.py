"""Protects the agent's memory from core dumps, debuggers and swap.

Every secret value passes through the agent's process, so a core dump or swapping could write
secrets to disk. This module also raises the process's limit on open files.

Locking memory may be forbidden inside a container. In that case the agent still runs, and its
status reports the weakness. Standard library only.
"""

import resource

from strongroom.cluster.host import memory
from strongroom.cluster.host.checks import Check, Strength
from strongroom.cluster.protocol.dumps import forbid_dumps


def harden_process() -> tuple[Check, ...]:
    """Disable core dumps and debugging, and lock memory. Return which of the steps succeeded."""
    # Each service needs two descriptors. The usual soft limit, 1,024, exists for select() only.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if error := forbid_dumps(soft_limit=0):
        raise error
    dumps = Check("core dumps", Strength.SECURE, "off; the process cannot be traced by its own uid")
    return (dumps, _lock_memory())


def _lock_memory() -> Check:
    try:
        memory.lock_memory()
    except OSError as error:
        swap = "swap is active" if memory.active_swaps() else "no swap is active now"
        return Check("memory lock", Strength.WEAK, f"{error.strerror}; {swap}")
    return Check("memory lock", Strength.SECURE, "memory stays out of swap")
