"""Tests that the processor time of a process tree includes descendants that have exited."""

import subprocess
import sys

from bench.testbed import read_tree_processor_s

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


def test_processor_time_of_process_tree_includes_reaped_grandchild() -> None:
    argv = [sys.executable, "-I", "-S", "-c", AGENT_WITH_FORK_SERVER]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as agent:
        assert agent.stdout.readline() == b"reaped\n"
        assert read_tree_processor_s(agent.pid) > 0.17  # user and system time are each rounded down
    assert read_tree_processor_s(agent.pid) == 0
