"""Starts a hook so that the hook is killed when the manager exits.

The manager runs this file as a script: `launch.py PARENT_PID PROGRAM [ARGUMENT...]`. The script
asks the kernel to kill it when its parent exits (PR_SET_PDEATHSIG). It then executes the hook,
which inherits that setting. The script imports no Strongroom module. Source: prctl(2).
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
"""The exit status by which this script reports that it did not start the hook.

Either the hook could not be executed, or the manager had already exited.
"""


def main() -> None:
    """Arrange to be killed when the parent exits, disable core dumps, and exec the hook."""
    parent_pid, program, *arguments = sys.argv[1:]
    # 1 byte, not 0: no dump fits, and a core_pattern that is a program ignores 0 (core(5)).
    limit = 0 if resource.getrlimit(resource.RLIMIT_CORE)[1] == 0 else 1
    resource.setrlimit(resource.RLIMIT_CORE, (limit, limit))
    _drop_oom_protection()
    refused = ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL))
    if refused or os.getppid() != int(parent_pid):
        sys.exit(NOT_STARTED)
    # Python ignores SIGPIPE, and the hook would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    try:
        os.execve(program, [program, *arguments], {"PATH": PATH})  # noqa: S606  # checked by the hook directory
    except OSError:
        sys.exit(NOT_STARTED)


def _drop_oom_protection() -> None:
    """Reset the low OOM score of the manager's unit, so that the kernel kills a hook first."""
    try:
        with open("/proc/self/oom_score_adj", "r+b", buffering=0) as score:  # noqa: PTH123  # no slow import
            if score.read().startswith(b"-"):
                os.pwrite(score.fileno(), b"0\n", 0)
    except OSError:
        pass  # a sandbox without this file gave the manager no score either


if __name__ == "__main__":
    main()
