"""Drops root privileges for a service's program, and sets resource limits for commands.

`exec` needs root to set up a program's mounts, but the program must have no privileges. Changing
the uid is not enough: groups and capabilities can survive the change, and a setuid program could
regain root. `drop_rights` prevents all three.

Health checks and `on-change` commands also get resource limits, from `restriction`, because they
run in the agent's own systemd unit. Standard library only. Source: capabilities(7), getrlimit(2).
"""

import os
import resource
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux
from strongroom.agent.programs.confinement import seccomp
from strongroom.agent.programs.launch import complain
from strongroom.cluster.protocol.dumps import forbid_dumps

# Limits for health checks and `on-change` commands, see
# docs/design/exec.md#resource-limits. They run in the agent's systemd unit, so they must not
# exhaust its resources; if memory runs out, the kernel kills them first. An application that an
# operator starts with `exec` has the limits of its own unit instead. A cgroup per command is no
# alternative: some versions of systemd cannot restart a unit while such a cgroup exists, and the
# node would lose its agent.

PROCESSES: Final = 256
"""How many processes and threads a health check or on-change command may start."""
MEMORY_BYTES: Final = 1024 * 1024 * 1024
"""The data memory limit (RLIMIT_DATA) per process of a health check or on-change command.

Address space is not limited, because many runtimes reserve much more than they use.
"""
FILE_BYTES: Final = 1024 * 1024 * 1024
OPEN_FILES: Final = 4096
_SOFT_OPEN_FILES: Final = 1024
_LOCKED_BYTES: Final = 8 * 1024 * 1024
_KILLED_FIRST: Final = "1000"


def restriction(uid: int) -> Callable[[], None]:
    """Return a function that sets the resource limits of a health check or on-change command.

    Call `restriction` in the host's pid namespace, because it must count the processes of `uid`.
    Call the returned function in the command's process, before dropping privileges. Child processes
    inherit the limits.
    """
    # The kernel counts all processes of a uid, including the service's own.
    processes = _count_processes(uid) + PROCESSES

    def restrict() -> None:
        _lower_limit(resource.RLIMIT_NPROC, processes)
        _lower_limit(resource.RLIMIT_DATA, MEMORY_BYTES)
        _lower_limit(resource.RLIMIT_FSIZE, FILE_BYTES)
        _lower_limit(resource.RLIMIT_NOFILE, OPEN_FILES, _SOFT_OPEN_FILES)
        _lower_limit(resource.RLIMIT_MEMLOCK, _LOCKED_BYTES)
        Path("/proc/self/oom_score_adj").write_text(_KILLED_FIRST)
        # The agent's unit may give the agent a higher priority, which commands must not inherit.
        os.setpriority(os.PRIO_PROCESS, 0, max(0, os.getpriority(os.PRIO_PROCESS, 0)))

    return restrict


def _lower_limit(what: int, most: int, soft: int | None = None) -> None:
    """Lower the hard limit of the resource `what` to `most`, unless it is already lower.

    The soft limit becomes `soft`, which defaults to the hard limit.
    """
    before = resource.getrlimit(what)[1]
    hard = most if before == resource.RLIM_INFINITY else min(most, before)
    resource.setrlimit(what, (hard if soft is None else min(soft, hard), hard))


def _count_processes(uid: int) -> int:
    """Return the number of processes and threads of a uid."""
    count = 0
    for process in os.scandir("/proc"):
        if process.name.isdigit():
            with suppress(OSError):  # it ended meanwhile
                if process.stat().st_uid == uid:
                    count += len(list(Path(process, "task").iterdir()))
    return count


def drop_rights(uid: int, gid: int, groups: Sequence[int] = ()) -> None:
    """Drop all privileges permanently, for this process and its children."""
    # The order matters: the bounding set and the groups can be changed only while this process is
    # still root.
    last = int(Path("/proc/sys/kernel/cap_last_cap").read_text())
    for capability in range(last + 1):
        linux.prctl(linux.PR_CAPBSET_DROP, capability)
    linux.prctl(linux.PR_CAP_AMBIENT, linux.PR_CAP_AMBIENT_CLEAR_ALL)
    os.setgroups(groups)
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, uid)
    forbid_dumps(soft_limit=1)  # after setresuid, which may make the process dumpable again
    linux.clear_capabilities()
    # End this process when its parent dies. It comes after setresuid, which clears the setting.
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    # No setuid program or file capability gives rights back. The filter below requires this too.
    linux.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)
    if seccomp.is_supported():
        linux.set_seccomp_filter(seccomp.build_filter())
    else:
        complain(f"weak: no system-call filter for {os.uname().machine}")
