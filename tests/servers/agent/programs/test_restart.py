"""Tests the conditions under which `exec --restart-on-change` restarts a program."""

import os
import signal
import socket
import subprocess
import threading
from contextlib import closing, suppress
from pathlib import Path

import pytest

from strongroom.agent.host import linux
from strongroom.agent.mounts.generations import Generations, PlainFile
from strongroom.agent.programs import notify_relay, restart
from strongroom.agent.programs.launch import Launch
from strongroom.agent.programs.mount_watch import REPLACED
from strongroom.agent.programs.recovery_run import run_observed
from strongroom.agent.programs.starts import StartRecord, load_starts
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def publish(mount, value):
    """Write `value` to the secret file named `key` in the directory `mount`, as the agent would.

    If `value` is None, remove the file, as the agent does when a secret expires.
    """
    mount.mkdir(exist_ok=True)
    files = [PlainFile("key", SecretBytes(value), None, os.getegid(), 0o400)] if value else []
    with linux.opened(mount, os.O_RDONLY) as directory:
        Generations(directory).publish(files, b"", os.getegid(), 0o700, complete=bool(files))


def run_fake_program(mount, first_run, *later_codes, record=None, is_job=False):
    """Run the restart loop of `exec --restart-on-change` with a fake program.

    The callback `first_run` plays the program's first run, and receives the watcher of the secret
    files. Later runs exit with `later_codes`, and then with 0.

    Return the loop's exit code, and a list of the secret value that each run saw.
    """
    found, codes = [], [*later_codes, 0]

    def run(launch):
        launch.confirm()
        found.append((mount / "key").read_bytes())
        return first_run(*launch.watches) if len(found) == 1 else codes.pop(0)

    publish(mount, b"one")
    launch = Launch(mount, mount, 1, 1, ("program",), is_job=is_job)
    record = record or StartRecord(mount.parent, {}, "program")
    return restart.run_restarting(launch, run, record, is_unisolated=True), found


def test_exec_does_not_restart_a_failed_program_if_no_secret_has_changed(tmp_path):
    assert run_fake_program(tmp_path, lambda _: publish(tmp_path, b"one") or 3) == (3, [b"one"])


@pytest.mark.parametrize(
    ("code", "received", "state"),
    [
        (3, signal.SIGHUP, "crashed"),
        (0, signal.SIGHUP, "running"),
        (3, signal.SIGTERM, "running"),
        (0, signal.SIGTERM, "running"),
        (0, signal.SIGCHLD, "succeeded"),
    ],
)
def test_exec_records_how_its_program_ended_unless_it_was_told_to_stop(
    tmp_path, code, received, state
):
    record = StartRecord(tmp_path, {}, "program")
    run_fake_program(
        tmp_path / "web", lambda watch: watch.note_signal(received) or code, record=record
    )
    assert [start.state for start in load_starts(tmp_path)] == [state]


@pytest.mark.parametrize(
    ("code", "received", "states"),
    [(0, signal.SIGCHLD, ["succeeded"]), (3, signal.SIGCHLD, ["crashed"]), (0, signal.SIGTERM, [])],
)
def test_plain_exec_after_a_failure_records_how_its_program_ended_unless_it_was_told_to_stop(
    tmp_path, code, received, states
):
    launch = Launch(tmp_path, tmp_path, 1, 1, ("program",))
    record = StartRecord(tmp_path, {}, "program")
    run_observed(launch, lambda run: run.watches[0].note_signal(received) or code, record, {})
    assert [start.state for start in load_starts(tmp_path)] == states


@pytest.mark.parametrize(("age_s", "state"), [(13, "failed"), (15, "running")])
def test_program_has_recovered_once_it_outlasts_its_crash_by_ten_seconds(
    tmp_path, monkeypatch, age_s, state
):
    monkeypatch.setattr(restart, "RETRY_S", 0.0)
    mount, runs_s = tmp_path / "mount", [0, 4, age_s]

    def run(launch):
        (watch,) = launch.watches
        publish(mount, b"two")
        for _ in range(round(runs_s.pop(0) / watch.period_s)):
            watch.look(None)
        if not runs_s:
            watch.note_signal(signal.SIGTERM)
        return 3

    publish(mount, b"one")
    launch = Launch(mount, mount, 1, 1, ("program",))
    restart.run_restarting(launch, run, StartRecord(tmp_path, {}, "program"), is_unisolated=True)
    assert [start.state for start in load_starts(tmp_path)] == [state]


def test_exec_retries_a_program_that_fails_after_being_restarted_for_a_new_secret(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(restart, "RETRY_S", 0.0)
    result = run_fake_program(tmp_path, lambda _: publish(tmp_path, b"two") or 0, 3)
    assert result == (0, [b"one", b"two", b"two"])


def test_one_off_job_killed_by_sigpipe_is_not_retried(tmp_path, monkeypatch):
    monkeypatch.setattr(restart, "RETRY_S", 0.0)
    result = run_fake_program(tmp_path, lambda _: publish(tmp_path, b"two") or 0, 141, is_job=True)
    assert result == (141, [b"one", b"two"])


@pytest.mark.parametrize(("changes", "is_stopped_meanwhile"), [(10, False), (40, True)])
def test_secret_changes_in_quick_succession_cause_only_one_restart(
    tmp_path, changes, is_stopped_meanwhile
):
    def during_import(watch):
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as program:
            for number in range(1, changes + 1):
                publish(tmp_path, b"%d" % number)
                watch.look(program.pid)
            assert watch.is_restarting == is_stopped_meanwhile
            for _ in range(5):
                watch.look(program.pid)
        assert program.returncode == -signal.SIGTERM
        return 143

    assert run_fake_program(tmp_path, during_import) == (0, [b"one", b"%d" % changes])


@pytest.mark.parametrize(
    ("message", "age_s", "state"),
    [(b"STATUS=a", 9, "unproven"), (b"STATUS=a", 11, "running"), (b"READY=1", 2, "running")],
)
def test_restart_counts_as_successful_after_ready_message_or_ten_seconds(
    tmp_path, monkeypatch, message, age_s, state
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(notify_relay, "_SOCKET", Path("notify"))
    mount = tmp_path / "mount"

    def run(launch):
        if (mount / "key").read_bytes() == b"one":
            launch.note_ready()  # must not count for the next run
            publish(mount, b"two")
            return 0
        relay = notify_relay.NotifyRelay(launch, {"NOTIFY_SOCKET": "absent"})
        with closing(relay.socket):
            relay.socket.sendto(message, "notify")
            relay.relay()
        (watch,) = launch.watches
        for _ in range(round(age_s / watch.period_s)):
            watch.look(None)
        watch.note_signal(signal.SIGTERM)
        return 0

    publish(mount, b"one")
    launch = Launch(mount, mount, os.geteuid(), os.getegid(), ("program",))
    restart.run_restarting(launch, run, StartRecord(tmp_path, {}, "program"), is_unisolated=True)
    assert [start.state for start in load_starts(tmp_path)] == [state]


def test_file_watcher_keeps_polling_while_a_program_is_starting_or_stopping(tmp_path):
    def count_seconds_until_idle(watch):
        for looks in range(1, 1_000):
            watch.look(None)
            if watch.is_idle:
                return round(looks * watch.period_s)
        return None

    def run(watch):
        assert count_seconds_until_idle(watch) == restart.PROBATION_S
        watch.note_signal(signal.SIGQUIT)
        assert count_seconds_until_idle(watch) == restart.STOP_TIMEOUT_S
        return 0

    assert run_fake_program(tmp_path, run) == (0, [b"one"])


def test_program_that_ignores_sigterm_is_killed_and_restarted(tmp_path):
    def stubborn(watch):
        command = ["sh", "-c", "trap '' TERM; echo; read line"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
            program.stdout.readline()
            publish(tmp_path, b"two")
            for _ in range(round((restart.STOP_TIMEOUT_S + restart.QUIET_S + 1) / watch.period_s)):
                watch.look(program.pid)
        assert program.returncode == -signal.SIGKILL
        return 137

    assert run_fake_program(tmp_path, stubborn) == (0, [b"one", b"two"])


@pytest.mark.threat("T-189")
def test_exec_restarts_its_program_when_expired_secrets_are_delivered_again(tmp_path):
    returning = threading.Timer(0.1, publish, (tmp_path, b"one"))

    def lapse(watch):
        publish(tmp_path, None)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as program:
            watch.look(program.pid)
        assert program.returncode == 0, "missing files are no change"
        returning.start()
        return REPLACED

    assert run_fake_program(tmp_path, lapse) == (0, [b"one", b"one"])
    returning.join()


@pytest.mark.control("T-189", without="agent/programs/restart.py::_ChangeWatch._is_mounted")
def test_exec_never_restarts_its_program_with_the_secrets_of_a_different_service(
    tmp_path, monkeypatch
):
    def run_while_replaced(mount):
        def replace(_):
            publish(mount, b"two")
            mount.rename(mount.with_suffix(".removed"))
            publish(mount, b"of another service")
            return 0

        return run_fake_program(mount, replace)

    assert run_while_replaced(tmp_path / "a") == (REPLACED, [b"one"])
    monkeypatch.setattr(f"{restart.__name__}._ChangeWatch._is_mounted", lambda _: True)
    assert run_while_replaced(tmp_path / "b") == (0, [b"one", b"of another service"])


def test_exec_pings_systemd_watchdog_only_while_program_restarts(
    tmp_path, tmp_path_factory, monkeypatch
):
    fed = {}

    def note(phase):
        fed[phase] = False
        with suppress(BlockingIOError):
            while systemd.recv(64, socket.MSG_DONTWAIT) == b"WATCHDOG=1":
                fed[phase] = True

    def look(launch, phase, pid=None):
        for _ in range(6):
            launch.watches[0].look(pid)
        note(phase)

    def first(launch):
        look(launch, "running")
        publish(tmp_path, b"two")
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as program:
            look(launch, "stopping", program.pid)
        return 143

    def third(launch):
        note("failed")
        look(launch, "starting")
        launch.note_ready()
        look(launch, "ready")
        return 0

    def run(launch):
        return next(runs)(launch)

    runs = iter((first, lambda _: 3, third))
    publish(tmp_path, b"one")
    monkeypatch.setattr(restart, "RETRY_S", 0.2)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{systemd.getsockname()[1:].decode()}")
        monkeypatch.setenv("WATCHDOG_USEC", "8000000")
        launch = Launch(tmp_path, tmp_path, 1, 1, ("program",))
        run_dir = tmp_path_factory.mktemp("run")
        restart.run_restarting(launch, run, StartRecord(run_dir, {}, "program"), is_unisolated=True)
    assert [phase for phase in fed if fed[phase]] == ["stopping", "failed", "starting"]
