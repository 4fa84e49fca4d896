"""In the lab, the repairs that `status` prints work when they are typed as printed."""

import json
import os
import re
import signal
import subprocess

import pytest

from strongroom.lab.machine.layout import MANAGERS
from tests.harness.clusters.running import wait_until
from tests.harness.training.lab_place import TIMEOUT_S, create_lab_sandbox, run_to_completion


class SecondTerminal:
    """A shell that has sourced a running lab's `env`."""

    def __init__(self, layout):
        self.layout = layout

    def run(self, line):
        return run_to_completion(["sh", "-c", f". {self.layout.state}/env; {line}"])

    def type(self, line):
        done = self.run(line)
        assert done.returncode == 0, (line, done.stdout, done.stderr)
        return done.stdout

    def kill(self, name):
        recorded = json.loads((self.layout.process_files / f"{name}.json").read_text())
        os.kill(recorded["pid"], signal.SIGKILL)

    def wait_for_repairs(self, words):
        """Return the commands for other machines, once the only problem contains `words`."""

        def find_problem():
            problems = re.findall("(?m)^unhealthy: .*", self.run("strongroom status").stdout)
            return len(problems) == 1 and words in problems[0] and problems[0]

        problem = wait_until(find_problem, f"status lists only {words}", timeout_s=120)
        lines = re.findall(r"\. On [^`]+`([^`]+)`", problem)
        # Any other command would reach the units of the machine that runs the test.
        assert all(str(self.layout.machine_runner) in line for line in lines), lines
        return lines

    def wait_until_healthy(self):
        def is_healthy():
            return self.run("strongroom status --check").returncode == 0

        wait_until(is_healthy, "the cluster is healthy", timeout_s=120)


@pytest.fixture(scope="module")
def terminal():
    with create_lab_sandbox() as place:
        command = place.command("--once", "--stay-up", "--scenario", "locked")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as lab:
            try:
                assert any("Ctrl-C" in line for line in lab.stdout)
                yield SecondTerminal(place.layout)
            finally:
                lab.send_signal(signal.SIGINT)
                lab.communicate(timeout=TIMEOUT_S)
        assert place.find_leftovers() == []  # also those that a repair has started


@pytest.mark.needs_root
def test_repair_of_a_dead_node_starts_its_agent(terminal):
    terminal.kill("node1")
    start, log = terminal.wait_for_repairs("nodes down: 1 (node1)")
    assert "agent" in terminal.type(log)
    terminal.type(start)
    terminal.wait_until_healthy()
    runner = start.partition(" systemctl ")[0]
    assert re.search("session +open", terminal.run(f"{runner} strongroom-agent doctor").stdout)
    assert "red-password" in terminal.type(
        f"{runner} strongroom-agent exec --service red -- ls /run/secrets"
    )


@pytest.mark.needs_root
def test_repair_of_a_lost_majority_starts_and_unlocks_its_managers(terminal):
    for name in ("m2", "m3"):
        terminal.kill(name)
    for line in terminal.wait_for_repairs("reaches no majority"):
        terminal.type(f"{line} < {terminal.layout.unlock_key}")
    terminal.wait_until_healthy()


@pytest.mark.needs_root
def test_advice_when_no_manager_answers_starts_and_unlocks_them(terminal):
    for name in MANAGERS:
        terminal.kill(name)
    lines = re.findall("`([^`]+)`", terminal.run("strongroom secret ls").stderr)[:2]
    assert [line.split()[0] for line in lines] == [str(terminal.layout.machine_runner)] * 2
    for name in MANAGERS:
        for line in lines:
            terminal.type(f"{line.replace(' m1 ', f' {name} ')} < {terminal.layout.unlock_key}")
    terminal.wait_until_healthy()
