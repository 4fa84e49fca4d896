"""To a shell and its terminal, `exec` behaves like the program itself."""

import os
import signal
import time

import pytest

from strongroom.agent.programs.mount_watch import MountWatch
from tests.harness.clients.job_control import Job, is_stopped
from tests.harness.clusters.dev import TIMEOUT_S, Terminal, new_user
from tests.harness.clusters.running import wait_until
from tests.harness.components.node import node_in_thread

pytestmark = pytest.mark.needs_root


@pytest.fixture
def node(tmp_path):
    with node_in_thread(tmp_path) as running:
        yield running


@pytest.fixture
def user(tmp_path):
    with new_user(tmp_path) as made:
        yield made


def test_program_run_with_exec_in_a_terminal_gets_each_signal_exactly_once(node, user):
    """Ctrl-C must also end a shell loop around `exec`, as it does for any other command."""
    node.logged.add("red")  # the keeper gets the terminal's signals too
    job = Job(user, node.build_exec_prefix("red"), "for round in 1 2; do {}; done")
    job.check_signals()
    job.check_interrupt()


def test_exec_in_a_shell_pipeline_can_be_resumed_after_ctrl_z(node, user):
    job = Job(user, node.build_exec_prefix("red"), "{} | cat")
    job.suspend()
    time.sleep(MountWatch.period_s + 0.1)
    job.resume()
    job.check_interrupt()


def test_shell_job_is_suspended_if_program_stops_itself_or_reads_terminal_in_background(node, user):
    job = Job(user, node.build_exec_prefix("red"))
    job.check_job_control()
    job.suspend()
    job.type_and_expect("bg\n", "Stopped")
    job.type_and_expect("kill %1; kill -CONT %1\n", "Exit 143")
    job.terminal.close()


def test_sending_sigcont_to_a_paused_program_also_resumes_the_supervising_exec_process(node, user):
    """If `exec` stayed suspended while its program ran, it could not enforce secret expiry."""
    job = Job(user, node.build_exec_prefix("red"))
    job.type_and_expect("catch\n", "catching")
    for number in (signal.SIGCONT, signal.SIGKILL):
        os.kill(job.program, signal.SIGSTOP)
        wait_until(lambda: is_stopped(job.pid), "the supervisor has stopped")
        os.kill(job.program, number)
        if number == signal.SIGCONT:
            wait_until(lambda: not is_stopped(job.pid), "the supervisor runs")
    job.type_and_expect("", "Exit 137")
    job.terminal.close()


def test_ctrl_c_gives_exit_130_when_exec_runs_without_shell(node, user):
    terminal = Terminal(user, *node.build_exec_prefix("red"), "sed", "s/a/started/")
    terminal.type("a\n")
    terminal.read_until("started")
    terminal.type("\x03")
    assert terminal.process.wait(TIMEOUT_S) == 130
    terminal.close()


def test_program_gets_sighup_when_terminal_closes(node, user):
    """With `ssh -t HOST strongroom-agent exec`, only `exec` gets SIGHUP, and must forward it."""
    words = ("env", "--default-signal=HUP", *node.build_exec_prefix("red"))
    terminal = Terminal(user, *words, "sh", "-c", "echo started; exec sleep 600")
    terminal.read_until("started")
    terminal.close()
    assert terminal.process.wait(TIMEOUT_S) == 128 + signal.SIGHUP


def test_sigterm_stops_server_under_wrapper_script_gracefully(node, user):
    server = "trap 'sleep 0.3; echo stopped; exit' TERM; echo started; while :; do sleep 0.1; done"
    process = user.start(*node.build_exec_prefix("red"), "sh", "-c", 'sh -c "$0"; true', server)
    assert process.stdout.readline() == b"started\n"
    process.terminate()
    assert process.wait(TIMEOUT_S) == 143
    assert process.stdout.read() == b"stopped\n"
