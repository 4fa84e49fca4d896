"""Starts the etcd member so that it cannot outlive the manager.

The manager runs this file as a script: `etcd_launch.py PARENT_PID PROGRAM ARGUMENT...`. The script
asks the kernel for SIGKILL when the parent dies, and then executes PROGRAM. It imports no
Strongroom module. The alternative, a `preexec_fn`, could deadlock: it runs Python code after a
fork, and the manager has threads.

Source: prctl(2), PR_SET_PDEATHSIG: the signal is sent when the thread that started the process
ends, and the setting survives execve.
"""

import ctypes
import os
import resource
import signal
import sys

PR_SET_PDEATHSIG = 1
ORPHANED = 125
"""The exit status if the manager has already died, or the parent-death signal cannot be set."""


def main() -> None:
    """Disable core dumps, arrange to be killed when the parent dies, and exec the given program."""
    parent_pid, *command = sys.argv[1:]
    # 1 byte, not 0: no dump fits, and a core_pattern that is a program ignores 0 (core(5)).
    limit = 0 if resource.getrlimit(resource.RLIMIT_CORE)[1] == 0 else 1
    resource.setrlimit(resource.RLIMIT_CORE, (limit, limit))
    refused = ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL))
    if refused or os.getppid() != int(parent_pid):
        sys.exit(ORPHANED)
    os.execv(command[0], command)  # noqa: S606  # the configured program


if __name__ == "__main__":
    main()
