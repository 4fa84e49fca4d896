"""Checks that bash's job control and signals reach a program that runs under a wrapper."""

import os
import shlex
import signal
from pathlib import Path

from tests.harness.clusters.dev import Terminal
from tests.harness.clusters.running import wait_until
from tests.harness.components.node import PYTHON
from tests.harness.host.processes import list_children

PROGRAM = """
import signal, sys
print("started")
for line in sys.stdin:
    if line.strip() == "catch":
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        print("catching")
        while (number := signal.sigwait(signal.valid_signals())) != signal.SIGRTMAX:
            print(f"<{number:d}>")
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
    elif line.strip() == "stop":
        signal.raise_signal(signal.SIGSTOP)
    print("got", line.strip())
"""


def is_stopped(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("T")


class Job:
    """Runs `PROGRAM` under the wrapper command `before`, as a foreground job of bash."""

    def __init__(self, user, before, line="{}"):
        environment = user.environment | {"PS1": "outer> ", "PROGRAM": PROGRAM}
        self.terminal = Terminal(user, "bash", "--norc", "-b", env=environment, cwd="/")
        self.type_and_expect("", "outer> ")
        command = f'{shlex.join(before)} {PYTHON} -ISuc "$PROGRAM"'
        self.type_and_expect(line.format(command) + "\n", "started")
        self.pid = self.program = list_children(self.terminal.process.pid)[0]
        while children := list_children(self.program):
            self.program = children[-1]

    def type_and_expect(self, typed, expected):
        self.terminal.type(typed)
        return self.terminal.read_until(expected)

    def resume(self):
        """Bring the job to the foreground, and wait until no SIGCONT is pending."""
        self.type_and_expect("fg\n", "$PROGRAM")
        wait_until(lambda: not is_stopped(self.program), "the program runs")
        self.type_and_expect("catch\n", "catching")
        self.stop_catching()

    def stop_catching(self):
        os.kill(self.pid, signal.SIGRTMAX)
        return self.type_and_expect("", "got catch")

    def suspend(self, typed="\x1a"):
        self.type_and_expect(typed, "Stopped")
        assert is_stopped(self.program)
        self.type_and_expect("echo status $?\n", "status 148")

    def check_job_control(self):
        for typed in ("\x1a", "stop\n", "\x1a"):
            self.suspend(typed)
            self.resume()

    def check_signals(self, leaving_out=()):
        """Assert that each catchable signal arrives once, and does not stop or end the job."""
        self.type_and_expect("catch\n", "catching")
        uncaught = {signal.SIGKILL, signal.SIGSTOP, signal.SIGRTMAX, *leaving_out}
        for number in sorted(signal.valid_signals() - uncaught):
            os.kill(self.pid, number)
            assert "<" not in self.type_and_expect("", f"<{number:d}>")
        for key, number in (("\x03", signal.SIGINT), ("\x1a", signal.SIGTSTP)):
            assert "<" not in self.type_and_expect(key, f"<{number:d}>")
        assert "<" not in self.stop_catching()

    def check_interrupt(self):
        assert "started" not in self.type_and_expect("\x03", "outer> ")
        self.type_and_expect("echo status $?\n", "status 130")
        self.terminal.close()
