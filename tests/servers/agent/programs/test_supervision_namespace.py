"""Processes left in a program's pid namespace get SIGTERM only if the program itself got it."""

import subprocess
import sys

import pytest

from tests.harness.host.mounts import require_mounting

pytestmark = pytest.mark.needs_root

INIT = """
import os, signal, sys
from strongroom.agent.programs import supervision

assert os.getpid() == 1
signal.pthread_sigmask(signal.SIG_BLOCK, supervision.WAITED)
if os.fork() == 0:  # a process that the program has left behind
    signal.sigwait({signal.SIGTERM})
    os.write(1, b"stopped in order")
    os._exit(0)
program = os.fork()
if program == 0:
    if sys.argv[1] == "is terminated":
        os.kill(1, signal.SIGTERM)
        signal.sigwait({signal.SIGTERM})
    os._exit(7)
os._exit(supervision.supervise_as_init(program, lambda number: None))
"""


@pytest.mark.parametrize(
    ("program", "output"), [("is terminated", b"stopped in order"), ("ends by itself", b"")]
)
def test_leftover_child_processes_get_sigterm_only_if_the_main_program_got_sigterm(program, output):
    """After a SIGTERM, child processes get time to shut down cleanly. If they also got that time
    when the program exits by itself, a child that ignores SIGTERM would delay every exit.
    """
    require_mounting()  # a pid namespace needs the same capability
    argv = ["unshare", "--pid", "--kill-child", sys.executable, "-c", INIT, program]
    done = subprocess.run(argv, capture_output=True, check=False, timeout=120)
    assert done.returncode == 7
    assert done.stdout == output
    assert done.stderr == b""
