"""Starts a hook so that it cannot outlive the manager.

The manager's interpreter runs this file by path, as `launch.py PARENT_PID PROGRAM [ARGUMENT...]`;
it imports nothing of ours. Source: prctl(2), PR_SET_PDEATHSIG; the setting survives execve.
"""

import ctypes
import os
import resource
import signal
import sys

PR_SET_PDEATHSIG = 1
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The search path, which is the only variable in a hook's environment."""
NOT_STARTED = 126
"""Exit status if the manager has ended already, or the program cannot be executed."""


def main() -> None:
    """Tie this process to its parent, turn core dumps off, and become the hook."""
    parent_pid, program, *arguments = sys.argv[1:]
    # 1 byte, not 0: no dump fits, and a core_pattern that is a program ignores 0 (core(5)).
    limit = 0 if resource.getrlimit(resource.RLIMIT_CORE)[1] == 0 else 1
    resource.setrlimit(resource.RLIMIT_CORE, (limit, limit))
    refused = ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL))
    if refused or os.getppid() != int(parent_pid):
        sys.exit(NOT_STARTED)
    # Python ignores SIGPIPE, and the hook would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    try:
        os.execve(program, [program, *arguments], {"PATH": PATH})  # noqa: S606  # checked by the hook directory
    except OSError:
        sys.exit(NOT_STARTED)


if __name__ == "__main__":
    main()
