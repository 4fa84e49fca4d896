"""Processor time is counted wherever in a tree of processes it was used."""

import subprocess
import sys

from bench.stage import tree_processor_s

AGENT_WITH_FORK_SERVER = """
import os, sys, time
if os.fork():  # the agent
    os.wait()
elif os.fork():  # its fork server
    os.wait()
    print("reaped", flush=True)
    sys.stdin.read()
else:  # a check
    while time.process_time() < 0.2:
        pass
"""


def test_a_check_that_a_fork_server_has_reaped_counts_for_the_agent() -> None:
    argv = [sys.executable, "-I", "-S", "-c", AGENT_WITH_FORK_SERVER]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as agent:
        assert agent.stdout.readline() == b"reaped\n"
        assert tree_processor_s(agent.pid) > 0.17  # user and system time are each rounded down
    assert tree_processor_s(agent.pid) == 0
